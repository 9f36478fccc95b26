package ferryman

import "time"

// Detail is what people and their monitoring want to know of a database, and no plan decides by. An
// engine leaves out what it does not know, or does not have.
type Detail struct {
	// System tells the data of one cluster from those of all others, whoever is their primary.
	System string `json:"system,omitempty"`
	// Release is the version as a number that grows: 150018 is 15.18.
	Release int `json:"release,omitempty"`
	// Started is when the process was started.
	Started time.Time `json:"started,omitzero"`
	// Timeline counts the promotions that led to these data.
	Timeline uint32 `json:"timeline,omitempty"`
	// Place is Instance.Position as the database writes it.
	Place string `json:"place,omitempty"`
	// Received and Replayed are how far a replica has come, as positions, and Committed is when the
	// last transaction that it replayed was committed.
	Received  uint64    `json:"received,omitempty"`
	Replayed  uint64    `json:"replayed,omitempty"`
	Committed time.Time `json:"committed,omitzero"`
	// Paused tells that a replica does not replay what it receives.
	Paused bool `json:"paused,omitempty"`
	// HeldBy is the oldest session on a replica whose readers hold up what it replays.
	HeldBy string `json:"heldBy,omitempty"`
	// Encoding, Locale and Checksums were chosen when the database was made.
	Encoding  string `json:"encoding,omitempty"`
	Locale    string `json:"locale,omitempty"`
	Checksums bool   `json:"checksums,omitempty"`
	// Streams are those to which it sends its log.
	Streams []Stream `json:"streams,omitempty"`
	// Slots keep the log for somebody, who may be away.
	Slots []Slot `json:"slots,omitempty"`
	// Archive is where the log is archived; nil while it is not.
	Archive *Archiving `json:"archive,omitempty"`
	// Restart are parameters whose new values hold from the next start on.
	Restart []Pending `json:"restart,omitempty"`
	// Disk is that of its data, or of its log where that has less room.
	Disk *Disk `json:"disk,omitempty"`
}

// Stream is a connection to which a database sends its log.
type Stream struct {
	// Name is the replica's address, or what another program calls itself.
	Name string `json:"name"`
	User string `json:"user,omitempty"`
	Host string `json:"host,omitempty"`
	// State is "streaming" of one that has caught up.
	State string `json:"state"`
	// Sync says what it counts for when a write is acknowledged: async, potential, sync or quorum.
	Sync     string `json:"sync"`
	Priority int    `json:"priority,omitempty"`
	// Behind is how long ago a write was made that it has just replayed.
	Behind Duration `json:"behind,omitempty"`
}

// Slot is a place in the log from which on the database keeps it.
type Slot struct {
	Name    string `json:"name"`
	Logical bool   `json:"logical,omitempty"`
	Active  bool   `json:"active,omitempty"` // somebody reads by it now
	Keeps   Bytes  `json:"keeps,omitempty"`  // how much log that is
	Lost    bool   `json:"lost,omitempty"`   // some of it is gone: whom it was for needs a new copy
	// Left is how much more may be written until it is lost, where there is a limit, and Lasts how
	// long that takes at the pace of the last seconds.
	Left  Bytes    `json:"left,omitempty"`
	Lasts Duration `json:"lasts,omitempty"`
}

// Archiving says how the log is archived.
type Archiving struct {
	// Waiting is how many files are not archived yet.
	Waiting int       `json:"waiting,omitempty"`
	Last    time.Time `json:"last,omitzero"`
	// Failed is when that failed last, and File with which; zero where it went well since.
	Failed time.Time `json:"failed,omitzero"`
	File   string    `json:"file,omitempty"`
	// Error is the archiver's message for that failure, if the agent can read the server log.
	Error string `json:"error,omitempty"`
	// Gap names the WAL segments of a former primary that are not known to be in the archive and
	// that this node cannot archive.
	Gap string `json:"gap,omitempty"`
}

// Pending is a parameter that waits for a restart.
type Pending struct {
	Name string `json:"name"`
	Old  string `json:"old"`
	New  string `json:"new"`
}

// Disk is the room that a database has.
type Disk struct {
	Path string `json:"path"`
	Free Bytes  `json:"free"`
	Size Bytes  `json:"size"`
}

// Short tells that less than a tenth is free.
func (d Disk) Short() bool { return d.Free < d.Size/10 }

// Branch is where a timeline ended, and the next one began.
type Branch struct {
	Timeline uint32
	End      uint64
	Reason   string
	// At is when this host heard of it: it happened then, or its data were copied then.
	At time.Time
}
