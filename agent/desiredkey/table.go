package desiredkey

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"ferryman/dbhooks/builtin"
	"ferryman/model"
)

var (
	offFalse = Off{Word: "false"}
	offBlock = Off{Word: "false", IsForeign: true}
	// A shorter retention expires backups at once.
	offRetention = Off{Default: func(next model.Document) any { return retention(next) }}
)

// table has a row for every key. A released row's Format and Later must not change, because
// state.Apply replays stored logs with them.
var table = []Key{
	{Path: "cluster", Effect: Policy},
	{Path: "generation", Effect: Policy},
	{Path: "expires", Effect: Policy},
	{Path: "nodes", Effect: Nodes},
	{Path: "confirmShrink", Effect: Policy},
	{Path: "paused", Effect: Policy},
	{Path: "stopped", Effect: Stopped, Format: model.FormatHosts},
	{Path: "agent.version", Effect: Goal},
	{Path: "agent.restartGeneration", Effect: Goal},
	{Path: "releases", Effect: Goal},

	{Path: "database.engine", Effect: Goal},
	{Path: "database.version", Effect: Goal},
	{Path: "database.restartGeneration", Effect: Goal},
	{Path: "database.parameters", Effect: Goal},
	{Path: "database.packages", Effect: Goal, Format: model.FormatPackages},
	{Path: "database.access", Effect: Goal, Format: model.FormatKeys,
		Off: Off{Word: "[]"}, Omitted: omitsAccess,
		Unsupported: unless(func(e Engine) bool { return e.AccessRules || e.External }, "has no access rules of this kind"),
		Added: func(old, next model.Document) bool {
			return len(next.Database.Access) > 0 && !slices.Equal(next.Database.Access, old.Database.Access)
		}},

	{Path: "database.tls", Format: model.FormatDatabaseCA},
	{Path: "database.tls.managed", Effect: TLS, Off: offFalse,
		Omitted: func(c Change) bool { // the default gives way to parameters only before there are clients
			relies := c.Old.Database.TLS.Managed || c.State.HasDefaultTLS() && c.State.Initialised
			return relies && !c.State.TLSPolicyWith(c.Next).Managed
		},
		Unsupported: requires(func(e Engine) bool { return e.ManagedTLS })},
	{Path: "database.tls.names", Effect: TLS},
	{Path: "database.tls.port", Effect: TLS, Unsupported: requires(func(e Engine) bool { return e.TLSOnly })},
	{Path: "database.tls.only", Effect: TLS, Off: offFalse, Omitted: func(c Change) bool {
		return c.Old.Database.TLS.Only && !c.Next.Database.TLS.Only && c.Next.Database.TLS.Managed
	}},

	{Path: "database.pooler", Format: model.FormatSafeDefaults},
	{Path: "database.pooler.enabled", Effect: Pooler, Off: offFalse,
		Omitted:     func(c Change) bool { return c.Old.Database.Pooler.Enabled && !c.Next.Database.Pooler.Enabled },
		Unsupported: requires(func(e Engine) bool { return e.Pooler })},
	{Path: "database.pooler.port", Effect: Pooler},
	{Path: "database.pooler.drainTimeout", Effect: Policy},
	{Path: "database.pooler.roles", Format: model.FormatTenantPooler},
	{Path: "database.pooler.roles.*.mode", Effect: Pooler},
	{Path: "database.pooler.roles.*.maxConnections", Effect: Pooler},
	{Path: "database.pooler.databases", Format: model.FormatTenantPooler},
	{Path: "database.pooler.databases.*.maxConnections", Effect: Pooler},
	{Path: "database.pooler.acceptVulnerabilities", Effect: Policy, Format: model.FormatTenantPooler},

	{Path: "database.failover.mode", Effect: Failover,
		Later: []Value{{"mode: whenPossible", model.FormatWhenPossible, func(d model.Document) bool {
			return d.Database.Failover.Mode == model.FailoverWhenPossible
		}}},
		Off: offValue(model.FailoverManual), Omitted: func(c Change) bool {
			return c.State.FailoverMode() == model.FailoverAutomatic && c.Old.Database.Failover.Mode != "" && c.Next.Database.Failover.Mode == ""
		}},
	{Path: "database.failover.leaseTTL", Effect: Failover},
	{Path: "database.failover.maxLagBytes", Effect: Policy, Later: []Value{
		{"maxLagBytes: 0", model.FormatControls, func(d model.Document) bool { return d.Database.Failover.ZeroLag }},
	}},
	{Path: "database.failover.failback", Effect: Policy, Format: model.FormatOperations},

	{Path: "database.durability", Effect: Durability, Format: model.FormatKeys,
		Off:     Off{Word: model.DurabilityDefault, IsForeign: true},
		Omitted: func(c Change) bool { return c.Deployed.Database.Durability != "" && c.Next.Database.Durability == "" },
		Unsupported: unless(func(e Engine) bool {
			return e.CheckSynchronous != nil || e.External && e.Reported.Traits.Can(model.OpSync)
		}, "has no synchronous replication that Ferryman could set"),
		Added: addsDurability},
	{Path: "database.syncReplicas", Effect: Durability, Off: offValue(1), Omitted: func(c Change) bool {
		return c.Next.Database.Confirms() > 0 && c.Old.Database.SyncReplicas > 1 && c.Next.Database.SyncReplicas == 0
	}},
	{Path: "database.syncAcrossZones", Effect: Durability, Format: model.FormatOperations, Off: offFalse, Omitted: func(c Change) bool {
		return c.Next.Database.Confirms() > 0 && c.Old.Database.SyncAcrossZones && !c.Next.Database.SyncAcrossZones
	}},
	{Path: "database.protectLogicalSlots", Effect: Generation, Format: model.FormatSlots,
		Unsupported: requires(func(e Engine) bool { return e.LogicalSlots })},

	{Path: "database.roles",
		Unsupported: unless(func(e Engine) bool { return len(e.Roles) > 0 || e.External }, "has only one kind of service"),
		Added: func(old, next model.Document) bool {
			return len(next.Database.Roles) > 0 && !maps.Equal(next.Database.Roles, old.Database.Roles)
		}},
	{Path: "database.roles.*.count", Effect: Roles},
	{Path: "database.roles.*.replicas", Effect: Roles, Format: model.FormatControls},
	{Path: "database.roles.*.version", Effect: Goal, Format: model.FormatControls},
	{Path: "database.roles.*.parameters", Effect: Goal, Format: model.FormatControls},
	{Path: "database.roles.*.allowColocation", Effect: Policy, Format: model.FormatControls},

	{Path: "nodeSettings", Format: model.FormatControls},
	{Path: "nodeSettings.*.neverPromote", Effect: Policy},
	{Path: "nodeSettings.*.failoverPriority", Effect: Policy},
	{Path: "nodeSettings.*.neverSynchronous", Effect: Durability},
	{Path: "nodeSettings.*.noLoadBalance", Effect: Generation},
	{Path: "nodeSettings.*.applyDelay", Effect: Generation, Unsupported: func(e Engine) string {
		if e.Given == "" || e.ApplyDelay {
			return ""
		}
		return fmt.Sprintf("this key is supported only for %s, not for %s", strings.Join(builtin.WithApplyDelay(), " and "), e.Given)
	}},

	{Path: "rollout.maxUnavailable", Effect: Policy},
	{Path: "rollout.canary", Effect: Policy},
	{Path: "rollout.bake", Effect: Policy, Later: []Value{
		{"bake: 0s without canary", model.FormatControls, func(d model.Document) bool { return d.Rollout.ZeroBake && d.Rollout.Canary == nil }},
	}},
	{Path: "rollout.minHealthy", Effect: Policy},
	{Path: "rollout.stepDeadline", Effect: Policy},
	{Path: "rollout.progressDeadline", Effect: Policy},
	{Path: "rollout.switchoverTimeout", Effect: Policy},
	{Path: "rollout.writeBudget", Effect: Policy},
	{Path: "rollout.onFailure", Effect: Policy},
	{Path: "rollout.finalize", Effect: Policy},
	{Path: "rollout.keepVersions", Effect: Policy},
	{Path: "rollout.demoteOnRestart", Effect: Policy},
	{Path: "rollout.primaryUpdate", Effect: Policy, Format: model.FormatOperations},
	{Path: "rollout.windows", Effect: Policy},
	{Path: "rollout.majorUpgrade", Format: model.FormatOperations},
	{Path: "rollout.majorUpgrade.approve", Effect: Policy},
	{Path: "rollout.majorUpgrade.maxDowntime", Effect: Policy},
	{Path: "rollout.majorUpgrade.noReserve", Effect: Policy},

	{Path: "dns", Format: model.FormatDNS, Off: offBlock,
		Omitted: func(c Change) bool { return len(c.Old.DNS.Names()) > 0 && len(c.Next.DNS.Names()) == 0 }},
	{Path: "dns.primary", Effect: DNS, Unsupported: func(e Engine) string {
		if len(e.Roles) == 0 {
			return ""
		}
		return e.Given + " has no primary; use dns.members, which resolves to the nodes that serve clients"
	}},
	{Path: "dns.members", Effect: DNS},
	{Path: "dns.pooler", Effect: DNS},
	{Path: "dns.ttl", Effect: DNS},

	{Path: "backups", Format: model.FormatControls,
		Later: []Value{
			{"s3.instanceRole", model.FormatOperations, func(d model.Document) bool { return d.Backups.UsesInstanceRole() }},
			// An older leader would let unproven backups expire.
			{"the backups block for this engine", model.FormatProofs, func(d model.Document) bool {
				return d.Backups != nil && builtin.Resolve(d.Database.Engine).BackupsNeedProof
			}},
		},
		Off: offBlock, Omitted: func(c Change) bool { return (writesFirst(c) || hasSecond(c.Old)) && c.Next.Backups == nil },
		Unsupported: unless(func(e Engine) bool { return !e.External || e.Reported.Backups != nil }, "without snapshots cannot be backed up"),
		Added:       func(old, next model.Document) bool { return next.Backups != nil && old.Backups == nil }},
	{Path: "backups.repository", Effect: Backups, Off: offBlock,
		Omitted: func(c Change) bool { return writesFirst(c) && c.Next.Backups != nil && !c.Next.Backups.HasFirst() }},
	{Path: "backups.every", Effect: Policy},
	{Path: "backups.fullEvery", Effect: Policy},
	{Path: "backups.at", Effect: Policy},
	{Path: "backups.retention", Effect: Policy, Off: offRetention, Omitted: func(c Change) bool {
		return c.Old.Backups != nil && c.Next.Backups != nil && c.Next.Backups.Retention == 0 && c.Old.Backups.Retention > retention(c.Next)
	}},
	keepKey("backups.keepMonthly", func(p model.BackupPolicy) *int { return p.KeepMonthly }),
	keepKey("backups.keepYearly", func(p model.BackupPolicy) *int { return p.KeepYearly }),
	{Path: "backups.verifyEvery", Effect: Policy},
	{Path: "backups.expireUnproven", Effect: Policy, Format: model.FormatProofs},
	{Path: "backups.maxAgeBeforeUpgrade", Effect: Policy},
	{Path: "backups.bootstrap", Effect: Backups, Later: []Value{
		{"backups.bootstrap.takeOverFrom", model.FormatOperations, func(d model.Document) bool { return d.Backups.TakeOverFrom() != "" }},
		{"backups.bootstrap.keep", model.FormatIsolation, func(d model.Document) bool { return len(d.Backups.KeptOutlets()) > 0 }},
		{"restorePoint, beforeXid, afterXid or fromBackup in backups.bootstrap", model.FormatOperations,
			func(d model.Document) bool { return d.Backups.BootstrapTarget().IsExtended() }},
	}},
	{Path: "backups.second", Format: model.FormatOperations, Off: offBlock,
		Omitted: func(c Change) bool { return hasSecond(c.Old) && c.Next.Backups != nil && !hasSecond(c.Next) }},
	{Path: "backups.second.repository", Effect: Backups},
	{Path: "backups.second.every", Effect: Policy},
	{Path: "backups.second.fullEvery", Effect: Policy},
	{Path: "backups.second.at", Effect: Policy},
	{Path: "backups.second.retention", Effect: Policy, Off: offRetention, Omitted: func(c Change) bool {
		return hasSecond(c.Old) && hasSecond(c.Next) && c.Next.Backups.Second.Retention == 0 &&
			c.Old.Backups.Second.Retention > retention(c.Next)
	}},
	keepKey("backups.second.keepMonthly", func(p model.BackupPolicy) *int {
		return cmp.Or(p.Second, &model.SecondBackupPolicy{KeepMonthly: new(0)}).KeepMonthly
	}),
	keepKey("backups.second.keepYearly", func(p model.BackupPolicy) *int {
		return cmp.Or(p.Second, &model.SecondBackupPolicy{KeepYearly: new(0)}).KeepYearly
	}),
	{Path: "backups.second.verifyEvery", Effect: Policy},

	{Path: "standby", Format: model.FormatControls,
		Unsupported: unless(func(e Engine) bool { return e.StandbyCluster }, "this key requires a database.engine that supports standby clusters")},
	{Path: "standby.sources", Effect: Sources},
	{Path: "standby.sourceCA", Effect: Sources, Format: model.FormatDatabaseCA},
	{Path: "standby.allowUnverified", Effect: Policy, Format: model.FormatDefaultTLS},
	{Path: "standby.demote", Effect: Standby},
	{Path: "standby.promote", Effect: Standby},

	{Path: "hosts", Format: model.FormatHosts},
	{Path: "hosts.generation", Effect: Pass},
	{Path: "hosts.reboot", Effect: Policy},
	{Path: "hosts.rebootWhenNeeded", Effect: Policy},
	{Path: "hosts.acceptOutage", Effect: Policy},
	{Path: "hosts.timeout", Effect: Policy},
	{Path: "hosts.exclude", Effect: Policy},

	{Path: "provisioning", Format: model.FormatProvisioning},
	{Path: "provisioning.template", Effect: Goal},
	{Path: "provisioning.zones", Effect: Policy},
	{Path: "provisioning.maxHosts", Effect: Policy},
}

// requires is like unless, with a reason that names the engines that have the feature.
func requires(has func(Engine) bool) func(Engine) string {
	var names []string
	for _, d := range builtin.All() {
		if has(Engine{Descriptor: d}) {
			names = append(names, d.Name)
		}
	}
	slices.Sort(names)
	return unless(has, "this key requires database.engine to be "+strings.Join(names, " or "))
}

// unless returns a Key.Unsupported that gives the reason for the engines that lack a feature.
func unless(has func(Engine) bool, reason string) func(Engine) string {
	return func(e Engine) string {
		if has(e) {
			return ""
		}
		return reason
	}
}

func offValue(v any) Off { return Off{Default: func(model.Document) any { return v }} }

func omitsAccess(c Change) bool {
	deployed, isDeployed := c.State.Complete[model.PartDatabase]
	hasRules := func(t model.Target) bool { return t.Parameters[model.ParameterAccess] != "" }
	return hasRules(c.Old.Database.Target()) && (hasRules(deployed.Target) || !isDeployed) && !hasRules(c.Next.Database.Target())
}

func addsDurability(old, next model.Document) bool {
	was, db := old.Database, next.Database
	return db.Confirms() > 0 &&
		(db.Durability != was.Durability || db.Confirms() > was.Confirms() || db.SyncAcrossZones && !was.SyncAcrossZones)
}

// writesFirst reports whether the cluster writes to its first repository. A standby cluster only
// reads it, and a demotion must not depend on that.
func writesFirst(c Change) bool {
	return c.Old.Backups.HasFirst() && c.State.Standby == nil && c.State.ReplacedBy == "" && !c.State.WantsDemotion()
}

func hasSecond(d model.Document) bool { return d.Backups != nil && d.Backups.Second != nil }

// keepKey returns the row of a number of long-term backups, whose omission would expire them.
func keepKey(path string, count func(model.BackupPolicy) *int) Key {
	return Key{Path: path, Effect: Policy, Format: model.FormatInPlace, Off: offValue(0), Omitted: func(c Change) bool {
		return c.Old.Backups != nil && c.Next.Backups != nil && count(*c.Next.Backups) == nil && *cmp.Or(count(*c.Old.Backups), new(0)) > 0
	}}
}

// retention returns that of the first repository, which is also the second one's default.
func retention(d model.Document) model.Period { return d.Backups.WithDefaults().Retention }
