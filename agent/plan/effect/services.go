package effect

import (
	"cmp"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"ferryman/agent/plan/assess"
	"ferryman/model"
)

// compareGenerations checks the keys that each agent passes on to its engine without a step.
func (c *cluster) compareGenerations() {
	for _, key := range []string{"nodeSettings", "database.protectLogicalSlots", "database.tls", "standby"} {
		for _, m := range c.databases {
			passed := c.View.Nodes[m.ID].Status.Generation
			if passed != 0 && passed != c.doc.Generation && model.KeysOverlap(c.State.Accepted.Changed, key) && len(c.serving(m)) > 0 {
				c.addExplained(key, m.ID, settling, "its agent has not passed the change on to the database")
			}
		}
	}
}

// compareSources requires a standby cluster to stream from its sources once they have changed.
// After a demotion, they may be unable to serve until their own promotion.
func (c *cluster) compareSources() {
	policy := c.State.StandbyPolicy()
	if c.State.Standby == nil || policy == nil || len(policy.Sources) == 0 || policy.Promote != nil ||
		c.isChanged("standby.demote") || !c.isChanged("standby.sources", "standby.sourceCA") {
		return
	}
	for _, m := range c.databases {
		for _, svc := range c.serving(m) {
			in := svc.LastKnown()
			if !slices.Contains(policy.Sources, in.Following) || !in.Streaming && c.doc.NodeSettings[m.Name].ApplyDelay == 0 {
				c.addExplained("standby.sources", m.ID, settling,
					cmp.Or(in.Reason, "its database streams from none of the sources"), "standby.sourceCA")
			}
		}
	}
}

func (c *cluster) compareTLS() {
	const managed = "database.tls.managed"
	policy, verifiable := c.State.TLSPolicy(), c.State.DatabaseCA.Verifiable()
	for _, m := range c.databases {
		for _, svc := range c.serving(m) {
			add := func(key, cause string) { c.addExplained(key, m.ID, settling, cause, "database.tls") }
			tls := cmp.Or(svc.LastKnown().TLS, &model.TLSStatus{})
			// An older agent reports neither the addresses nor the ports.
			missing := slices.IndexFunc(policy.Names, func(name string) bool {
				if ip := net.ParseIP(name); ip != nil {
					return tls.Addresses != "" && !slices.Contains(strings.Fields(tls.Addresses), ip.String())
				}
				return tls.Names != "" && !tls.Covers(name)
			})
			switch {
			case !policy.Managed && tls.Port != "":
				add(managed, "port "+tls.Port+" is still open")
			case !policy.Managed || !svc.LastKnown().Initialised:
			case !slices.Contains(verifiable, svc.Address):
				add(managed, "the database does not present Ferryman's certificate, so clients that verify it fail")
			case missing >= 0:
				add("database.tls.names", "the database's certificate is not valid for "+policy.Names[missing])
			case tls.Addresses != "" && policy.Port != 0 && (tls.Port != strconv.Itoa(policy.Port) || tls.Only != policy.Only):
				add("database.tls.port", "the database listens on other ports")
			}
		}
	}
}

func (c *cluster) comparePoolers() {
	policy := c.State.PoolerPolicy()
	roleLimits, databaseLimits := policy.Limits()
	for _, m := range c.databases {
		node := c.View.Nodes[m.ID]
		switch pooler := node.Status.Pooler; {
		case !node.Reachable:
		case !policy.Enabled && pooler != nil:
			c.add("database.pooler", m.ID, settling, cmp.Or(pooler.Problem, "the pooler is still running"), "")
		case !policy.Enabled:
		case pooler != nil && pooler.Problem != "":
			patience := settling
			if pooler.Refused && !policy.AcceptsVulnerability() {
				patience = stuck
			}
			c.add("database.pooler", m.ID, patience, pooler.Problem, "")
		case pooler.Serves() && !pooler.Resets && c.State.Format >= model.FormatTenantPooler:
			const cause = "the pooler is of an older release, and lets a client inherit the session of another"
			if pooler.Outdated != "" {
				c.add("database.pooler", m.ID, working, cause, "it is restarted in its turn; see `ferryman status`")
			} else {
				c.add("database.pooler", m.ID, stuck, cause, "upgrade Ferryman's package on that host")
			}
		case !pooler.Serves() || !strings.HasSuffix(pooler.Address, ":"+strconv.Itoa(policy.Port)):
			c.add("database.pooler", m.ID, settling, "no pooler serves port "+strconv.Itoa(policy.Port), "")
		case !slices.Equal(pooler.SessionRoles, policy.SessionRoles()):
			c.add("database.pooler.roles", m.ID, settling, "the pooler has session mode for other roles", "")
		case !maps.Equal(pooler.RoleLimits, roleLimits):
			c.add("database.pooler.roles", m.ID, settling, "the pooler has other limits", "")
		case !maps.Equal(pooler.DatabaseLimits, databaseLimits):
			c.add("database.pooler.databases", m.ID, settling, "the pooler has other limits", "")
		}
	}
}

// compareBackups requires a repository to pass its check after each change. Later failures concern
// the health of the backups.
func (c *cluster) compareBackups() {
	s, r := c.State, c.State.Restore
	switch bootstraps := r != nil && r.Bootstrap && s.Topology != nil; {
	case s.AwaitsBootstrap() && bootstraps && r.In(model.RestoreFailed) && !r.Began.Before(s.Accepted.At):
		c.add("backups.bootstrap", "", settling, "the restore has failed: "+r.Reason, "")
		return
	case s.AwaitsBootstrap(), bootstraps && r.Open():
		c.add("backups.bootstrap", "", working, "the backup has not been restored yet", "")
		return
	case bootstraps && r.In(model.RestoreComplete) && c.Time.Sub(r.Since) < s.Policy().ProgressDeadline.Std() &&
		assess.Writes(c.Report).Status == model.WritesUnavailable:
		c.add("backups.bootstrap", "", working, "the restored database accepts no writes yet", "")
	}
	for _, b := range s.BackupSets() {
		key := map[bool]string{false: "backups.repository", true: "backups.second.repository"}[b.Second]
		switch check, unsupported := b.Prepare, c.wait("backup-unsupported"); {
		case !b.Writable:
		case unsupported != "":
			c.add(key, "", stuck, unsupported, "")
		case check.Step > 0 && (check.Requested <= check.Step || !c.isChanged(key)):
		case check.Failures >= maxFailures:
			c.add(key, check.Node, stuck, "the repository cannot be used: "+check.Error, "fix the cause; Ferryman keeps trying")
		case slices.ContainsFunc(s.Steps, func(st model.Step) bool { return st.Open() && st.Op.InBackupLane() }), check.Failures > 0:
			c.add(key, "", working, "the repository is being checked", "")
		default:
			c.add(key, "", settling, "the repository has not been checked", "")
		}
	}
}

func (c *cluster) compareDNS() {
	view := c.View.DNS
	add := func(id model.NodeID, cause, remedy string) {
		c.add("dns", id, settling+view.Timeout.Std(), cause, remedy)
	}
	switch {
	case len(c.doc.DNS.Names()) == 0 || c.State.ReplacedBy != "" || c.State.Unmanaged != nil && !c.isChanged("dns"):
	case view.Error != "":
		add("", "the Raft leader cannot update the names: "+view.Error, "repair the name server or the agents' dns settings")
	case view.Updated.IsZero() || c.isChanged("dns") && view.Updated.Before(c.State.Accepted.At):
		add("", "the names have not been updated", "")
	default:
		for _, m := range c.databases {
			if why := view.Withheld[m.ID]; why != "" && len(c.serving(m)) > 0 {
				add(m.ID, why, "")
			}
		}
	}
}
