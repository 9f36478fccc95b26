package plan

import (
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// applyDurability makes the primary wait for as many replicas as the desired state asks for. With
// preferred durability it does not wait for absent replicas, which count again once caught up.
func applyDurability(c *facts.Cluster, p *proposal, n upgrade.Node) {
	svc := c.PrimaryService()
	in := svc.LastKnown()
	// A server that does not respond keeps its last Writable, but lists no replicas.
	if !n.View.Reachable || !in.Running || !in.Writable || c.Steps.IsBecomingWritable(n.ID()) {
		return
	}
	if manages := shouldManageSync(c); manages != c.State.ManagesSync {
		changeSyncOwner(c, p, manages)
		return
	}
	setting := facts.SyncSetting(c, c.Confirms)
	if setting == nil {
		return
	}
	db := c.State.Accepted.Document.Database
	db.Durability = c.Durability
	current, wanted, available := in.SyncReplicas, c.Confirms, facts.ConfirmingReplicas(c)
	available += facts.Tally(facts.StandIns(c), func(o upgrade.Node) bool { return facts.IsConnected(c, o) })
	switch {
	case !svc.Traits.Can(model.OpSync):
		if db.Durability != model.DurabilityLocal {
			p.add(wait("durability", n.ID(), "database.durability is %s, but the %s engine does not support synchronous "+
				"replication", db.Durability, c.Engine).With(remedy.Set("database.durability", "local", "set it to local")))
		}
		return
	case in.Unobservable != "":
		lowerUnobservedDurability(c, p, setting)
		return
	case db.Durability == model.DurabilityPreferred:
		setting.Replicas = facts.PreferredCount(c)
	}
	otherReplicas := in.SyncOf != nil && !slices.Equal(in.SyncOf, setting.Of)
	stillDefault := !setting.Default && in.SyncOwner != ""
	stillExplicit := setting.Default && in.SyncOwner == "" && c.State.DurabilityUnset && !c.Steps.LastSyncWasDefault()
	if current != setting.Replicas || stillExplicit || current > 0 && (otherReplicas || stillDefault) {
		restarting := firstNode(c.Serving, func(o upgrade.Node) bool {
			return !o.Primary && o.Settings.Synchronous() && (o.Updating || facts.RequestBegun(c, o.ID()))
		})
		if restarting != nil && available < setting.Replicas {
			p.wait("durability", n.ID(), "database.durability will take effect when the restart of %s is "+
				"complete, because commits would block until then", restarting.Name())
			return
		}
		attemptSync(c, p, setting)
	}
	if db.SyncAcrossZones && !c.SyncsAcrossZones(n.ID()) {
		p.add(wait("durability", n.ID(), "database.syncAcrossZones is not in effect, because too few replicas are known "+
			"to be outside the zone of the primary %s", n.Name()).
			With(remedy.AddNode("add a node in another zone"), remedy.Other("set node.zone on every node")))
	}
	switch {
	case current < wanted:
		var since string
		if last := c.Steps.LastSuccess(n.ID(), svc.Slot, model.OpSync); last != nil {
			since = " since " + facts.Clock(last.Outcome.Ended)
		}
		p.wait("unprotected-writes", n.ID(), "the primary %s has been committing with only %s (%d configured)%s; if "+
			"the primary fails now, recent writes may be lost",
			n.Name(), facts.Count(current, "synchronous replica"), wanted, since)
	case available < wanted && db.Durability == model.DurabilityRequired:
		more := bringReplicaBack
		if c.State.Accepted.Document.Nodes <= wanted {
			more = moreNodes
		}
		if m := c.State.Major; m.In(model.MajorReversible) {
			more = more.Or(remedy.Run(model.RequestReleaseReserve).To("make " + c.Name(m.Reserve) + " one"))
		}
		p.add(wait("writes-wait", n.ID(), "commits on %s are blocked: database.durability is required, and too few "+
			"synchronous replicas are connected (%d of %d)", n.Name(), available, wanted).
			With(more, preferDurability))
	}
}

// shouldManageSync returns what State.ManagesSync should be, given the running primary's report.
func shouldManageSync(c *facts.Cluster) bool {
	switch svc := c.PrimaryService(); {
	case c.State.Accepted == nil || !svc.Traits.Can(model.OpSync):
		return false
	case c.State.Accepted.Document.Database.Durability != "":
		return true
	case svc.LastKnown().SyncOwner == "": // it may have the setting of a durability that was unset
		return c.State.ManagesSync || c.State.DurabilityUnset
	default:
		return svc.LastKnown().SyncOwner == model.SyncByCluster
	}
}

// changeSyncOwner commits State.ManagesSync. It first withdraws a default setting, which nothing
// would adapt to the replicas afterwards.
func changeSyncOwner(c *facts.Cluster, p *proposal, manages bool) {
	if count, known := c.Steps.LastSyncCount(); !manages && c.State.HasDefaultDurability() && (count > 0 || !known) {
		attemptSync(c, p, facts.SyncSetting(c, 0))
		return
	}
	p.transition(model.Transition{Kind: model.TransitionManageSync, ManagesSync: manages})
}

// adaptHeldDurability lets preferred durability follow the replicas during a freeze: commits do not
// wait for absent replicas, and are confirmed again once those return. A pause only lowers the
// setting, and turns the default one off, because the agents may be stopped next.
func adaptHeldDurability(c *facts.Cluster, p *proposal) {
	in := c.PrimaryService().Current()
	relaxed := c.Durability == model.DurabilityPreferred || c.State.HasDefaultDurability()
	if !c.State.ManagesSync || !relaxed || !shouldManageSync(c) || !in.Running || !in.Writable ||
		facts.RoleChange(c) != "" || c.Steps.IsBecomingWritable(c.State.Primary.Node) {
		return
	}
	if n, ok := c.Node(c.State.Primary.Node); ok && c.State.Unmanaged == nil {
		applyDurability(c, p, n)
		commitSyncSet(c, p)
	} else if in.Unobservable != "" {
		lowerUnobservedDurability(c, p, facts.SyncSetting(c, c.Confirms))
	} else if count := facts.PreferredCount(c); count < in.SyncReplicas {
		attemptSync(c, p, facts.SyncSetting(c, count))
	}
}

// lowerUnobservedDurability lowers the synchronous replica count of a primary that cannot be
// queried, if it is higher than needed. The count comes from the step history and is never raised.
func lowerUnobservedDurability(c *facts.Cluster, p *proposal, setting *model.Sync) {
	primary := c.State.Primary
	if c.Durability == model.DurabilityPreferred {
		setting.Replicas = min(setting.Replicas, facts.ConfirmingReplicas(c))
	}
	last, _ := c.Steps.LastSyncCount()
	current := max(primary.SyncReplicas, last)
	// A sync step lowers the committed count even if it fails, so retry a failed one.
	retry := setting.Replicas == current && c.Steps.LastAttemptFailed(primary.Node, primary.Slot, model.OpSync)
	if setting.Replicas < current || retry {
		attemptSync(c, p, setting)
	}
}

func attemptSync(c *facts.Cluster, p *proposal, setting *model.Sync) {
	p.attempt(c, model.Step{
		Op: model.OpSync, Node: c.State.Primary.Node, Service: c.State.Primary.Slot,
		Deadline: minuteDeadline, Args: model.Args{Sync: setting},
	}, 0)
}

// commitSyncCount commits the number of replicas that are guaranteed to have every acknowledged
// write. It raises the number only once that many replicas have caught up with the earlier writes.
func commitSyncCount(c *facts.Cluster, p *proposal, n upgrade.Node) {
	in, committed := c.PrimaryService().LastKnown(), c.State.Primary.SyncReplicas
	observed := n.View.Reachable && in.Running && in.Writable && in.Unobservable == "" && c.State.Switchover == nil
	if !observed || in.SyncReplicas == committed {
		return
	}
	if in.SyncReplicas < committed || !isSyncChanging(c) && facts.CaughtUpReplicas(c) >= in.SyncReplicas {
		commitSync(c, p, in.SyncReplicas, nil)
	}
}

// isSyncChanging reports whether an open step may change which replicas the primary waits for.
func isSyncChanging(c *facts.Cluster) bool {
	return c.Steps.AnyOpen(func(st *model.Step) bool {
		return st.Node == c.State.Primary.Node && (st.Op == model.OpSync || st.Op == model.OpConfigure)
	})
}

// commitSyncSet keeps State.Asynchronous in line with the replicas that the primary waits for. A
// member becomes asynchronous only once enough others have every write that it may have confirmed.
func commitSyncSet(c *facts.Cluster, p *proposal) {
	s, in := &c.State, c.PrimaryService().LastKnown()
	if !facts.PrimaryHealthy(c) || in.SyncReplicas == 0 {
		return
	}
	managed := c.Durability != "" && in.SyncOf != nil
	var excluded []model.NodeID
	for _, n := range c.Nodes {
		if n.Primary || n.Settings.Synchronous() || n.Member.Witness {
			continue
		}
		counted := slices.ContainsFunc(n.Member.Services, func(svc model.Service) bool {
			return slices.Contains(in.SyncOf, svc.Address) || slices.Contains(in.SyncOf, "*")
		})
		switch {
		case !managed:
			p.wait("durability", n.ID(), "%s may act as a synchronous replica despite its nodeSettings, because "+
				"the server has its own synchronous settings; set database.durability to replace them", n.Name())
		case counted:
		case slices.Contains(s.Asynchronous, n.ID()) || facts.CaughtUpReplicas(c) >= in.SyncReplicas:
			excluded = append(excluded, n.ID())
		}
	}
	if in.SyncReplicas == s.Primary.SyncReplicas && !slices.Equal(excluded, s.Asynchronous) && (excluded == nil || !isSyncChanging(c)) {
		commitSync(c, p, in.SyncReplicas, excluded)
	}
}

func commitSync(c *facts.Cluster, p *proposal, replicas int, asynchronous []model.NodeID) {
	p.transition(model.Transition{Kind: model.TransitionSyncReplicas, Node: c.State.Primary.Node, Epoch: c.State.Primary.Epoch,
		SyncReplicas: replicas, Asynchronous: asynchronous})
}
