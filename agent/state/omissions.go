package state

import (
	"fmt"
	"slices"
	"strings"

	"ferryman/model"
)

// Omission is a key that protects the cluster, and that a new desired state leaves out.
type Omission struct {
	Key string
	// Off is the YAML value that has the effect of the omission.
	Off string
}

// Omissions returns the protections in effect that next would end without saying so, as a truncated
// file does. There are none before FormatSafeDefaults, because older agents cannot read every Off.
func Omissions(s model.State, next model.Document) (all []Omission) {
	if s.Accepted == nil || s.Format < model.FormatSafeDefaults {
		return nil
	}
	add := func(omitted bool, key string, off any) {
		if omitted && !slices.Contains(next.Off, key) {
			all = append(all, Omission{key, fmt.Sprint(off)})
		}
	}
	old := s.Accepted.Document
	was, db := old.Database, next.Database
	deployed, isDeployed := s.Complete[model.PartDatabase]
	hasRules := func(t model.Target) bool { return t.Parameters[model.ParameterAccess] != "" }
	add(hasRules(was.Target()) && (hasRules(deployed.Target) || !isDeployed) && !hasRules(db.Target()), "database.access", "[]")
	add(was.TLS.Managed && !db.TLS.Managed, "database.tls.managed", false)
	add(was.TLS.Only && !db.TLS.Only && db.TLS.Managed, "database.tls.only", false)
	add(was.Pooler.Enabled && !db.Pooler.Enabled, "database.pooler.enabled", false)
	add(was.Failover.Mode == model.FailoverAutomatic && db.Failover.Mode == "", "database.failover.mode", model.FailoverManual)
	add(withoutUndeployed(s, next).Database.Durability != "" && db.Durability == "", "database.durability", model.DurabilityDefault)
	if db.Confirms() > 0 {
		add(was.SyncReplicas > 1 && db.SyncReplicas == 0, "database.syncReplicas", 1)
		add(was.SyncAcrossZones && !db.SyncAcrossZones, "database.syncAcrossZones", false)
	}
	add(len(old.DNS.Names()) > 0 && len(next.DNS.Names()) == 0, "dns", false)

	// A standby cluster only reads its first repository, and a demotion must not depend on that.
	writesFirst := old.Backups.HasFirst() && s.Standby == nil && s.ReplacedBy == "" && !s.WantsDemotion()
	hasSecond := old.Backups != nil && old.Backups.Second != nil
	b := next.Backups
	if add((writesFirst || hasSecond) && b == nil, "backups", false); b == nil || old.Backups == nil {
		return all
	}
	add(writesFirst && !b.HasFirst(), "backups.repository", false)
	add(hasSecond && b.Second == nil, "backups.second", false)
	// A shorter retention expires backups at once.
	first := b.WithDefaults().Retention
	add(old.Backups.Retention > first && b.Retention == 0, "backups.retention", first)
	add(hasSecond && b.Second != nil && old.Backups.Second.Retention > first && b.Second.Retention == 0, "backups.second.retention", first)
	return all
}

// CheckOmissions refuses a desired state that has Omissions. The leader calls it before Apply,
// which cannot judge that, because Document.Off is not replicated.
func CheckOmissions(s model.State, next model.Document) error {
	var keys, values []string
	for _, o := range Omissions(s, next) {
		keys, values = append(keys, o.Key), append(values, "`"+o.Key+": "+o.Off+"`")
	}
	if len(keys) > 0 {
		return fmt.Errorf("%w: the new desired state omits %s, which the cluster relies on; if the file is incomplete, "+
			"publish all of it; otherwise confirm the change with %s", model.ErrRefused, strings.Join(keys, ", "), strings.Join(values, ", "))
	}
	for _, key := range next.Off {
		off := map[bool]string{false: "false", true: model.DurabilityDefault}[key == "database.durability"]
		if (slices.Contains(model.BlocksWithOff, key) || off != "false") && s.Format < model.FormatSafeDefaults {
			return fmt.Errorf("%w: `%s: %s` is not supported by an older agent in this cluster; omit the key, or upgrade "+
				"all agents", model.ErrRefused, key, off)
		}
	}
	return nil
}
