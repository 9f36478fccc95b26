package hooknotify

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"slices"

	"ferryman/agent/hooks"
	"ferryman/agent/runner"
	"ferryman/model"
)

// isSwitchingOver reports whether a switchover from the service is open and undecided.
func isSwitchingOver(s model.State, id model.NodeID, slot string) bool {
	sw := s.Switchover
	return sw != nil && sw.From == id && sw.Slot == slot && !sw.Committed && sw.Back == ""
}

// isStoppedForMajor reports whether a major upgrade, or its undo, has stopped the primary or is
// about to. Hooks see this as a switchover that lasts until a node accepts writes, so hooks that
// pause clients work for both.
func isStoppedForMajor(s model.State, id model.NodeID, in model.Instance) bool {
	m := s.Major
	return m != nil && m.Source == id && m.Epoch == s.Primary.Epoch && !m.Fenced.IsZero() &&
		(m.BlocksWrites() || !in.Writable)
}

// isUpdating reports whether a rollout is upgrading or restarting the service.
func isUpdating(s model.State, id model.NodeID, slot string) bool {
	if m := s.Major; m.Holds(id) && !m.Fenced.IsZero() && !m.IsReserve(id) {
		return slot == s.Primary.Slot
	}
	if !s.Rollout.Open() {
		return false
	}
	p, ok := s.Rollout.Passages[id]
	return ok && p.Part == model.PartDatabase && (p.Service == "" || p.Service == slot)
}

// serviceFacts returns a service's state for hooks, or false if it has not been observed yet.
func serviceFacts(s model.State, id model.NodeID, svc model.ServiceStatus) (hooks.Facts, bool) {
	singlePrimary := svc.Traits.Primaries == 1
	if svc.Instance.Reason == runner.NotObserved || singlePrimary && s.Primary.Epoch == 0 {
		return hooks.Facts{}, false
	}
	p, in := s.Primary, svc.Instance
	f := hooks.Facts{
		Up: svc.Up() || in.Running, StartID: svc.Unit.StartID, Role: model.RoleReplica,
		Version: in.Version, Parameters: fingerprint(svc.Launched.Parameters),
		HandsOver: isSwitchingOver(s, id, svc.Slot) || isStoppedForMajor(s, id, in),
		Carried:   isUpdating(s, id, svc.Slot),
	}
	mayBePrimary := !singlePrimary || s.Unmanaged != nil || p.Node == id && p.Slot == svc.Slot
	switch {
	case mayBePrimary && f.Up && in.Version == "": // no answer yet, for example after an agent restart
		return f, false
	case mayBePrimary && f.Up && in.Writable:
		f.Role = model.RolePrimary
	}
	if !singlePrimary {
		return f, true
	}
	if s.Switchover == nil && s.Failover == nil && p.History != "" {
		f.Epoch = p.Epoch
	}
	for _, one := range s.Members[p.Node].Services {
		if one.Slot == p.Slot {
			f.Primary = one.Address
		}
	}
	for _, e := range slices.Backward(s.Events) {
		switch {
		case e.Kind == "switchover", e.Code == model.EventMajorCommitted, e.Code == model.EventMajorUndone:
			f.Moved = hooks.AfterSwitchover
		case e.Kind == "failover":
			f.Moved = hooks.AfterFailover
		default:
			continue
		}
		f.Why = e.Text
		break
	}
	return f, true
}

// fingerprint identifies a set of parameters without storing them, since they may contain secrets.
func fingerprint(parameters map[string]string) string {
	if len(parameters) == 0 {
		return ""
	}
	raw, _ := json.Marshal(parameters) // sorts the keys
	sum := sha256.Sum256(raw)
	return hex.EncodeToString(sum[:8])
}
