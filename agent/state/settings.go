package state

import (
	"maps"
	"slices"
	"strings"

	"ferryman/internal/engines/builtin"
	"ferryman/model"
)

// checkSupported refuses a desired state that this cluster's agents or engine cannot honour.
func (a *applier) checkSupported(d model.Document) error {
	type setting struct {
		name  string
		set   bool
		since uint32 // the first state format that has it
	}
	settings := []setting{
		{"database.durability", d.Database.Durability != "", model.FormatKeys},
		{"database.access", len(d.Database.Access) > 0, model.FormatKeys},
		{"database.syncAcrossZones", d.Database.SyncAcrossZones, model.FormatOperations},
		{"database.failover.failback", d.Database.Failover.Failback, model.FormatOperations},
		{"nodeSettings", len(d.NodeSettings) > 0, model.FormatControls},
		{"standby", d.Standby != nil, model.FormatControls},
		{"backups", d.Backups != nil, model.FormatControls},
		{"maxLagBytes: 0", d.Database.Failover.ZeroLag, model.FormatControls},
		{"bake: 0s without canary", d.Rollout.ZeroBake && d.Rollout.Canary == nil, model.FormatControls},
		{"backups.bootstrap.takeOverFrom", d.Backups.TakeOverFrom() != "", model.FormatOperations},
		{"restorePoint, beforeXid, afterXid or fromBackup in backups.bootstrap",
			d.Backups.BootstrapTarget().IsExtended(), model.FormatOperations},
		{"backups.second", d.Backups != nil && d.Backups.Second != nil, model.FormatOperations},
		{"s3.instanceRole", d.Backups.UsesInstanceRole(), model.FormatOperations},
		{"rollout.primaryUpdate", d.Rollout.PrimaryUpdate != "", model.FormatOperations},
		{"rollout.majorUpgrade", d.Rollout.MajorUpgrade != model.MajorPolicy{}, model.FormatOperations},
	}
	for _, role := range slices.Sorted(maps.Keys(d.Database.Roles)) {
		spec := d.Database.Roles[role]
		settings = append(settings, setting{"a key of database.roles[" + role + "] other than count",
			spec != model.RoleSpec{Count: spec.Count}, model.FormatControls})
	}
	for _, key := range settings {
		if key.set && a.s.Format < key.since {
			return refuse("%s is not supported by an older agent in this cluster; omit it, or upgrade all "+
				"agents (`ferryman nodes` lists their versions), then publish the "+
				"desired state again with a new generation", key.name)
		}
	}
	if d.Database.Engine != "" {
		return nil // the parser has checked the settings against the engine
	}
	for _, name := range slices.Sorted(maps.Keys(d.NodeSettings)) {
		m, _ := a.s.Member(name)
		for _, svc := range m.Services {
			if d.NodeSettings[name].ApplyDelay > 0 && !builtin.Get(svc.Engine).ApplyDelay {
				return refuse("nodeSettings[%s].applyDelay is supported only for %s, not for %s",
					name, strings.Join(builtin.WithApplyDelay(), " and "), svc.Engine)
			}
		}
	}
	return nil
}

// ChangesBakeOnly reports whether next is the accepted desired state with `bake: 0s` added or
// removed. The digest does not show that difference, because older agents do not see it.
func ChangesBakeOnly(s model.State, next model.Accepted) bool {
	old := s.Accepted
	return s.Format >= model.FormatControls && old != nil && old.Digest == next.Digest &&
		old.Document.Rollout.ZeroBake != next.Document.Rollout.ZeroBake
}

func (a *applier) changeBake(next model.Accepted) {
	accepted := *a.s.Accepted
	accepted.Document.Rollout, accepted.Envelope = next.Document.Rollout, next.Envelope
	a.s.Accepted, a.s.Refused = &accepted, nil
	a.event("document", model.EventDesiredAccepted, "", 0, false, "the canary's observation time "+
		"(rollout.bake) for generation %d is now %s",
		accepted.Document.Generation, a.s.Policy().Bake)
}
