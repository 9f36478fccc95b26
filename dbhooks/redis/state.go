package redis

import (
	"ferryman/dbhooks"
)

// state is what the engine stores next to the data, because Redis cannot.
type state struct {
	dbhooks.Marker
	Initialised bool   `json:"initialised"` // a database was created, cloned or adopted here
	RunID       string `json:"runID"`       // the process for which the state was last saved
}

func (e *Engine) load() (state, error) {
	var s state
	return s, dbhooks.LoadMarker(e.cfg.Dir, &s)
}

// with returns s marked as initialised if there are data that predate this engine. Such data must
// not be overwritten and may be promoted. A partial clone does not count, because it has a RunID.
func (s state) with(data bool) state {
	if s.RunID == "" && data {
		s.Initialised = true
	}
	return s
}

// save stores s, unless the marker has changed since this operation read it. A suspended agent
// therefore cannot undo a fence.
func (e *server) save(s state) error {
	if err := dbhooks.ReplaceMarker(e.cfg.Dir, e.known, s); err != nil {
		return err
	}
	e.known = s
	return nil
}

// prepareRoleChange prepares the marker that a switchover would write while writes are stopped.
func (e *Engine) prepareRoleChange() error {
	next, err := e.load()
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
	return dbhooks.PrepareMarker(e.cfg.Dir, next)
}

// cameUpEmpty reports whether the server restarted without its data, as after a crash with no data
// files.
func (e *Engine) cameUpEmpty(s state, in info) bool {
	return s.Initialised && s.RunID != in["run_id"] && !in.hasData() && in.upstream() == "" && !in.master() && !e.hasFiles()
}
