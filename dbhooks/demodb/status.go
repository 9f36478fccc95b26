package demodb

import "ferryman/model"

// Status is the state that a demodb server reports.
type Status struct {
	Version     string   `json:"version"`
	Initialised bool     `json:"initialised"`
	Role        string   `json:"role"`     // primary, or replica
	Writable    bool     `json:"writable"` // accepts writes now
	Epoch       uint64   `json:"epoch"`
	Promoted    bool     `json:"promoted"` // owns Epoch; can be promoted at it again
	Fenced      bool     `json:"fenced"`
	History     string   `json:"history"`  // of the last entry in the log
	Position    uint64   `json:"position"` // entries in the log, all of them synced
	Following   string   `json:"following,omitempty"`
	Streaming   bool     `json:"streaming"`          // connected and past the initial catch-up
	Lag         uint64   `json:"lag"`                // estimated bytes behind the primary
	Replicas    []string `json:"replicas,omitempty"` // advertised addresses of connected replicas
	Settings    Settings `json:"settings"`           // in effect; the stored ones may be newer
	Healthy     bool     `json:"healthy"`
	Reason      string   `json:"reason,omitempty"` // why it is not healthy
	Diverged    bool     `json:"diverged"`
	PID         int      `json:"pid"`

	Refuses string      `json:"refuses,omitempty"` // why writes fail although Writable is set
	Work    *model.Work `json:"work,omitempty"`    // progress while loading
}

func (s *server) status() Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.journal == nil {
		load := s.load
		return Status{
			Version: s.release.Version, Initialised: load.Total > 0, Role: "replica", Epoch: s.marker.Epoch,
			Fenced: s.marker.Fenced, Promoted: s.marker.Primary,
			Following: s.marker.From, Settings: s.settings, PID: s.pid, Reason: load.What, Work: &load,
		}
	}
	h := s.journal.current()
	st := Status{
		Version: s.release.Version, Initialised: s.journal.last() > 0, Role: "replica", Writable: s.writable,
		Epoch: s.marker.Epoch, Fenced: s.marker.Fenced,
		Promoted: s.marker.Primary, History: h.id, Position: s.journal.last(), Following: s.marker.From,
		Replicas: s.replicas(), Settings: s.settings, PID: s.pid,
	}
	switch {
	case s.primary:
		st.Role, st.Healthy = "primary", s.writable && s.refuses == ""
		if !s.writable {
			st.Reason = "fenced (read-only)"
		} else if s.refuses != "" {
			st.Refuses, st.Reason = s.refuses, "rejecting writes: "+s.refuses
		}
	case !st.Initialised:
		st.Reason = "no data yet; waiting to be initialised or cloned"
	case s.marker.From == "":
		st.Reason = "waiting for the cluster to assign its role"
	default:
		st.Streaming, st.Healthy, st.Reason, st.Diverged =
			s.follow.streaming, s.follow.streaming, s.follow.reason, s.follow.diverged
		st.Lag = s.follow.primarySize - min(s.follow.primarySize, uint64(s.journal.size))
		if s.release.Faults.LieHealthy {
			st.Streaming, st.Healthy, st.Reason, st.Lag = true, true, "", 0
		}
	}
	return st
}
