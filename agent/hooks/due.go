package hooks

import (
	"ferryman/model"
)

// Facts are the current state of a service.
type Facts struct {
	Up      bool
	StartID string // as in model.UnitState
	// Role is primary while the service legitimately accepts writes.
	Role    model.Role
	Version string
	// Parameters is a fingerprint of the parameters that the process runs with.
	Parameters string
	// Epoch is the primary's epoch once it accepts writes and no switchover or failover is in
	// progress, and zero before. Moved is the operation that made it the primary, if any.
	Epoch   uint64
	Moved   Event
	Primary string // its address
	// HandsOver reports an uncommitted switchover from this node, and Carried an upgrade or restart
	// of the service.
	HandsOver, Carried bool
	Why                string

	unsettled bool // some hook has not been notified of the role yet
}

// reportedState is the state last reported to a hook.
type reportedState struct {
	Up         bool       `json:"up,omitempty"`
	StartID    string     `json:"startID,omitempty"`
	Role       model.Role `json:"role"`
	Version    string     `json:"version,omitempty"`
	Parameters string     `json:"parameters,omitempty"`
	Epoch      uint64     `json:"epoch,omitempty"`
	HandsOver  bool       `json:"handsOver,omitempty"`
	Carried    bool       `json:"carried,omitempty"`
}

// notice lists the imminent operations that hooks must be warned of.
type notice struct{ switchover, upgrade bool }

// due returns the next event for a hook, or "" if there is none, and the hook's memory after that
// event. lost reports that the role changed in the meantime, even if it has changed back.
func due(told *reportedState, now Facts, ahead notice, lost bool) (Event, reportedState) {
	if told == nil { // a new hook gets the current state, not past events
		return OnRoleChange, reportedState{Up: now.Up, StartID: now.StartID, Role: now.Role,
			Version: now.Version, Parameters: now.Parameters, Epoch: now.Epoch}
	}
	next := *told
	switch {
	case ahead.upgrade && !told.Carried:
		next.Carried = true
		return BeforeUpgrade, next
	case ahead.switchover && !told.HandsOver:
		next.HandsOver = true
		return BeforeSwitchover, next
	case !now.Up && told.Up && !now.Carried:
		next.Up = false
		return OnStop, next
	case now.Up && now.StartID != told.StartID:
		// A database always starts read-only, even if it has been promoted since.
		next.Up, next.StartID, next.Role, next.Parameters = true, now.StartID, model.RoleReplica, now.Parameters
		if told.Up {
			return OnRestart, next
		}
		return OnStart, next
	case now.Role != told.Role || lost:
		next.Role = now.Role
		return OnRoleChange, next
	case now.Up && now.Parameters != told.Parameters:
		next.Parameters = now.Parameters
		return OnReload, next
	case told.Carried && !now.Carried:
		next.Carried = false
		return AfterUpgrade, next
	case now.Epoch == 0 || now.HandsOver || now.unsettled:
	case now.Epoch != told.Epoch:
		next.Epoch, next.HandsOver = now.Epoch, false
		return now.Moved, next
	case told.HandsOver: // the switchover was aborted
		next.HandsOver = false
		return AfterSwitchover, next
	}
	if !told.Carried {
		next.Version = now.Version
	}
	return "", next
}
