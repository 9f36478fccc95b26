package datadir

import (
	"errors"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis/internal/info"
)

// State is what the engine stores next to the data, because Redis cannot.
type State struct {
	dbhooks.Marker
	Initialised bool   `json:"initialised"` // a database was created, cloned or adopted here
	RunID       string `json:"runID"`       // the process for which the state was last saved
}

// StoppedRunID is the RunID of a state that was saved while no server ran.
const StoppedRunID = "stopped"

// LoadState returns the stored state, or the zero value if there is none.
func (d *Dir) LoadState() (State, error) {
	var s State
	return s, dbhooks.LoadMarker(d.path, &s)
}

// With returns s marked as initialised if the server has data from before Ferryman managed it. Such
// data must not be overwritten and may be promoted. A partial clone has a RunID and does not count.
func (s State) With(data bool) State {
	if s.RunID == "" && data {
		s.Initialised = true
	}
	return s
}

// PrepareRoleChange prepares the marker that a switchover would write while writes are stopped.
func (d *Dir) PrepareRoleChange() error {
	next, err := d.LoadState()
	switch {
	case err != nil:
	case next.Primary:
		next.Marker, err = next.Fence(next.Epoch)
	default:
		next.Marker, err = next.Promote(next.Epoch + 1)
	}
	if err != nil {
		return err
	}
	return dbhooks.PrepareMarker(d.path, next)
}

// ErrLost describes a server for which CameUpEmpty is true.
var ErrLost = errors.New("the server started without data because no RDB or AOF file was found; " +
	"it must be cloned from another node")

// CameUpEmpty reports whether the server restarted without its data, as after a crash with no data
// files.
func (d *Dir) CameUpEmpty(s State, in info.Fields) bool {
	return s.Initialised && s.RunID != in["run_id"] && !in.HasData() && in.Upstream() == "" && !in.Master() && !d.HasFiles()
}

// CheckPromotable returns an error if the local data do not allow a promotion.
func (d *Dir) CheckPromotable(st State, in info.Fields) error {
	switch {
	case !st.Initialised:
		return errors.New("the instance has no data; initialise or clone it first")
	case d.CameUpEmpty(st, in):
		return ErrLost
	case in.Loading():
		return errors.New("the server is still loading the dataset")
	}
	return nil
}
