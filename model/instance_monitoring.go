package model

import "time"

// Detail is information about a database for operators and monitoring. The planner uses only
// Streams, Archive, Silence and ReplyInterval. An engine omits what it does not know.
type Detail struct {
	// System identifies the cluster's data regardless of the primary: PostgreSQL's system
	// identifier.
	System string `json:"system,omitempty"`
	// Release is the version as a number: 150018 is 15.18.
	Release int `json:"release,omitempty"`
	// Started is when the process was started.
	Started time.Time `json:"started,omitzero"`
	// Timeline is the PostgreSQL timeline ID.
	Timeline uint32 `json:"timeline,omitempty"`
	// Place is Instance.Position in the database's own notation.
	Place string `json:"place,omitempty"`
	// Received and Replayed are a replica's positions. Committed is the commit time of the last
	// transaction that it replayed.
	Received  uint64    `json:"received,omitempty"`
	Replayed  uint64    `json:"replayed,omitempty"`
	Committed time.Time `json:"committed,omitzero"`
	// Paused reports that replay is paused on a replica.
	Paused bool `json:"paused,omitempty"`
	// ReplayBlocked reports that queries or an apply delay have held up a replica's replay for
	// several seconds.
	ReplayBlocked bool `json:"replayBlocked,omitempty"`
	// AwaitsReplay reports that a synchronous replica confirms a commit on this primary only once
	// it has replayed it.
	AwaitsReplay bool `json:"awaitsReplay,omitempty"`
	// HeldBy is the oldest session whose queries delay replay on a replica.
	HeldBy string `json:"heldBy,omitempty"`
	// Encoding, Locale and Checksums are the options with which the database was initialised.
	Encoding  string `json:"encoding,omitempty"`
	Locale    string `json:"locale,omitempty"`
	Checksums bool   `json:"checksums,omitempty"`
	// Streams are the outgoing replication connections.
	Streams []Stream `json:"streams,omitempty"`
	// Silence is how long a primary has received nothing from its synchronous replicas or, with
	// asynchronous replication, from any replica.
	Silence Duration `json:"silence,omitempty"`
	// ReplyInterval is how often an idle replica sends a message to its primary.
	ReplyInterval Duration `json:"replyInterval,omitempty"`
	// Slots are the replication slots.
	Slots []Slot `json:"slots,omitempty"`
	// Archive is the state of WAL archiving, or nil if it is off.
	Archive *Archiving `json:"archive,omitempty"`
	// Restart lists the parameters whose new values take effect at the next restart.
	Restart []Pending `json:"restart,omitempty"`
	// Disk is the file system of the data directory or of the WAL, whichever has less free space.
	Disk *Disk `json:"disk,omitempty"`
	// Node describes a service in a Topology.
	Node *NodeDetail `json:"node,omitempty"`
}

// Stream is an outgoing replication connection, as in pg_stat_replication.
type Stream struct {
	// Name is a replica's address, or the application name of another client.
	Name string `json:"name"`
	User string `json:"user,omitempty"`
	Host string `json:"host,omitempty"`
	// State is "streaming" once the receiver has caught up.
	State string `json:"state"`
	// Sync is the synchronous state: async, potential, sync or quorum.
	Sync     string `json:"sync"`
	Priority int    `json:"priority,omitempty"`
	// Behind is the replay lag.
	Behind Duration `json:"behind,omitempty"`
}

// Slot is a replication slot.
type Slot struct {
	Name    string `json:"name"`
	Logical bool   `json:"logical,omitempty"`
	Active  bool   `json:"active,omitempty"` // a consumer is connected
	Keeps   Bytes  `json:"keeps,omitempty"`  // the amount of WAL retained
	Lost    bool   `json:"lost,omitempty"`   // required WAL has been removed
	// Left is how much more WAL may be written before the slot is invalidated, if there is a limit.
	// Lasts is how long that takes at the recent write rate.
	Left  Bytes    `json:"left,omitempty"`
	Lasts Duration `json:"lasts,omitempty"`
}

// Archiving is the state of WAL archiving.
type Archiving struct {
	// Waiting is the number of files that have not been archived yet.
	Waiting int       `json:"waiting,omitempty"`
	Last    time.Time `json:"last,omitzero"`
	// Failed is when archiving last failed, and File is the file that failed. Both are zero if
	// archiving has succeeded since.
	Failed time.Time `json:"failed,omitzero"`
	File   string    `json:"file,omitempty"`
	// Error is the archiver's message for that failure, if the agent can read the server log.
	Error string `json:"error,omitempty"`
	// Gap names the WAL segments of a former primary that are not known to be in the archive and
	// that this node cannot archive.
	Gap string `json:"gap,omitempty"`
}

// Pending is a parameter change that requires a restart.
type Pending struct {
	Name string `json:"name"`
	Old  string `json:"old"`
	New  string `json:"new"`
}

// Disk is the size and free space of a database's file system.
type Disk struct {
	Path string `json:"path"`
	Free Bytes  `json:"free"`
	Size Bytes  `json:"size"`
	// FullIn is the time until the disk is full at the present rate, or zero if that is not in
	// sight. Only ServiceStatus.Disk has it.
	FullIn Duration `json:"fullIn,omitempty"`
}

// FullDisk is the free space below which a disk counts as full: that of one WAL segment.
const FullDisk = 16 << 20

// Short reports whether less than a tenth of the disk is free.
func (d Disk) Short() bool { return d.Free < d.Size/10 }

// Branch is an entry of the timeline history: the point at which a timeline ended.
type Branch struct {
	Timeline uint32
	End      uint64
	Reason   string
	// At is when this host learned of the switch, either as it happened or when it was cloned.
	At time.Time
}
