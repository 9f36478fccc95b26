package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"ferryman/agent/plan/election"
	"ferryman/agent/plan/internal/candidates"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/proof"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// restorePrimary makes the recorded primary writable again after a restart or a fence. No other
// node can have become the primary, since that takes a newer epoch. The primary may have restarted
// with less data than a replica, however, and then that replica takes over.
func restorePrimary(c *facts.Cluster, p *proposal, n upgrade.Node) {
	in := c.PrimaryService().LastKnown()
	switch stray := awaitStrayFence(c); {
	case !n.View.Reachable && c.LeaseEnforced():
		outlook, remedies := cmp.Or(proof.FailoverSuspension(c.State, c.Now), "a failover will begin if its lease expires"), model.Remedy{}
		if !c.AutomaticFailover() || len(proof.Holders(c.State)) == 0 || c.State.Frozen != nil {
			outlook, remedies = "no failover will begin automatically", remedy.BringBack(n.Name())
		} else if extended := describeExtendedLease(c); extended != "" {
			outlook, remedies = extended, replaceLostPrimary(c)
		}
		p.add(adviseOnPrimary(c, wait("primary-lost", n.ID(), "the primary %s has been unreachable for %s; %s",
			n.Name(), c.UnreachableFor(n).Round(time.Second), outlook), remedies))
	case !n.View.Reachable && c.AutomaticFailover() && c.View.Voters() >= 3: // as after a shutdown
		p.add(adviseOnLostPrimary(c, wait("primary-lost", n.ID(), "the primary %s is unreachable, and automatic failover is "+
			"not active until its agent is back and it accepts writes", n.Name())))
	case !n.View.Reachable:
		p.add(adviseOnLostPrimary(c, wait("primary-lost", n.ID(), "the primary %s is unreachable and failover is manual", n.Name())))
	case facts.MayBeServing(in) && c.State.Primary.History != "":
		p.add(wait("unobservable", n.ID(), "the agent cannot query the primary %s, which is alive and is left running: %s",
			n.Name(), in.Unobservable).With(remedy.FixCause(n.Name()), remedy.ForceFailover("").If("it serves no clients")))
	case !in.Running: // repair starts it
	case in.Writable && in.Adoption == nil: // an adopted primary still has to learn its epoch
	case facts.IsLoading(in):
		p.wait("working", n.ID(), "the primary %s %s; it will accept writes afterwards", n.Name(), in.Work)
	case in.Writable: // replicas that seem to be ahead of it were only observed later
		reopenPrimary(c, p, n)
	case stray != nil:
		p.add(stray)
	case facts.PrimaryFollowsStray(c): // its promotion fetches the remaining writes
		reopenPrimary(c, p, n)
	case in.Initialised && facts.PrimaryOnForeignHistory(c): // no replica can take over its writes
		reopenPrimary(c, p, n)
	default:
		reopenUnlessBehind(c, p, n)
	}
}

// reopenUnlessBehind compares the read-only primary n with its replicas before making it writable.
func reopenUnlessBehind(c *facts.Cluster, p *proposal, n upgrade.Node) {
	// A primary that this leader has just elected needs no new comparison, unless it has restarted
	// since and may have lost data. Waiting for the failed host would only extend the outage.
	justChosen := c.State.Primary.History == "" && c.State.Primary.Since.After(c.View.Since) &&
		!c.Steps.PrimaryRestartedInEpoch()
	// No replica can be ahead of a primary that was fenced and has kept running.
	in := c.PrimaryService().LastKnown()
	keptRunning := in.Fenced && in.Role == model.RolePrimary

	if name := facts.ExpectedReplica(c); name != "" && !justChosen && !keptRunning {
		p.wait("comparing", n.ID(), "the primary %s has started and is waiting up to %s for replica %s to "+
			"report its replication position, in case the replica has more data", n.Name(), facts.ReportGrace, name)
	} else if v := facts.ComparePrimary(c); v.Node != n.ID() || v.Ahead != "" {
		yieldToReplica(c, p, n, v)
	} else if v.Outcome != election.Promote {
		p.add(wait("primary-behind", n.ID(), "the primary %s restarted with %s, which is less than it had written, and "+
			"%s",
			n.Name(), facts.DataText(in), v.Reason).With(bringHoldersBack(c), remedy.ForceFailover("")))
	} else if absent, found := facts.AbsentReplicaAhead(c, facts.PrimaryInstance(c)); found {
		p.add(describeAbsence(c, absent).Prefixed("the primary %s has less data than %s, ", n.Name(), absent.Name()).Wait(n.ID()))
	} else if !justChosen && !keptRunning && !c.PrimaryService().Traits.TellsDown && hasOutdatedRival(c, n) {
		// An in-memory engine can send writes to its replicas before it saves them.
		p.wait("comparing", n.ID(), "the primary %s has started and is waiting up to %s for the replicas to "+
			"report their final positions", n.Name(), reportAge)
	} else {
		reopenPrimary(c, p, n)
	}
}

// describeAbsence says why a primary is waiting for the replica n. Only an update can take long.
func describeAbsence(c *facts.Cluster, n upgrade.Node) upgrade.Gate {
	switch {
	case !n.View.Reachable:
		return upgrade.Closed("comparing", "which has just stopped responding")
	case !facts.IsUpdateRunning(c, n):
		return upgrade.Closed("comparing", "which is starting")
	}
	return upgrade.Closed("comparing", "which is being updated").With(remedy.Wait("wait for the update"),
		remedy.Run(model.RequestFreeze).To("stop waiting and lose the transactions that only that replica has"))
}

// yieldToReplica switches over from a primary that restarted with less data than a replica. Both
// are reachable and read-only, so a switchover can verify that the replica has all of the primary's
// data.
func yieldToReplica(c *facts.Cluster, p *proposal, primary upgrade.Node, v election.Verdict) {
	to, _ := c.Node(cmp.Or(v.Ahead, v.Node))
	behind := fmt.Sprintf("the primary %s restarted with %s, but replica %s has %s",
		primary.Name(), facts.DataText(c.PrimaryService().LastKnown()), to.Name(), facts.DataText(c.ServiceOn(to).LastKnown()))
	blocked := func(why string, remedies ...model.Remedy) {
		p.add(wait("primary-behind", primary.ID(), "%s; %s", behind, why).
			With(append(remedies, remedy.ForceFailover(to.Name()).To("promote "+to.Name()))...))
	}
	// A leaving node may take over, but only until the others have replicated its data.
	leaving := to.Member.Want == model.WantLeaving
	switch absent, expected := facts.AbsentReplicaAhead(c, c.ServiceOn(to).LastKnown()); {
	case c.Steps.IsBecomingWritable(primary.ID()): // a fence would run too late to save anything
		p.wait("step", primary.ID(), "%s; it is too late for a switchover, because the primary %s is "+
			"already being made writable", behind, primary.Name())
	case c.State.Restore.In(model.RestoreStarting):
		p.wait("primary-behind", primary.ID(), "%s; no replica can take over during a restore", behind)
	case c.State.Frozen != nil:
		p.add(wait("primary-behind", primary.ID(), "%s; the cluster is frozen", behind).
			With(remedy.Run(model.RequestUnfreeze).To("let writes resume on " + to.Name())))
	case to.Incompatible != "":
		blocked(to.WhyNotPromotable(), remedy.FixCause(to.Name()), remedy.ForceFailover("").To("have another replica fetch its writes"),
			remedy.Publish("nodeSettings", "give them up by setting its neverPromote"))
	case !to.Settings.Promotable():
		blocked("that replica's nodeSettings forbid its promotion", remedy.Publish("nodeSettings", "change them"))
	case to.Member.Want == model.WantMaintenance:
		blocked("that node is in maintenance", remedy.Manual(model.ActionBringBack, to.Name(), "end the maintenance"))
	case v.Outcome != election.Promote:
		blocked(v.Reason, v.Remedy, bringHoldersBack(c))
	case c.Steps.AnyOpen(func(st *model.Step) bool { return st.Node == to.ID() && st.Op == model.OpFence }):
		p.wait("comparing", primary.ID(), "%s; waiting for the fence operation on that node to finish", behind)
	case expected:
		blocked(absent.Name()+" has even more, which a promotion now would lose", remedy.Wait("wait until it responds again"))
	case hasOutdatedRival(c, to):
		p.wait("comparing", primary.ID(), "%s; waiting up to %s for the other replicas to report their final "+
			"positions", behind, reportAge)
	case candidates.SwitchoverJustFailed(c, primary.ID(), to.ID()):
		blocked("the switchover to that node failed", remedy.Wait("wait for the next attempt"))
	default:
		reportUnknownExcess(c, p, primary, to)
		p.transition(model.Transition{Kind: model.TransitionBeginSwitchover, Node: to.ID(), By: behind, Lost: leaving})
	}
}

// reportAge is how old the status of a healthy replica can be.
const reportAge = 2 * time.Second

// hasOutdatedRival reports whether a replica other than to has yet to report that it lost the
// primary, which has only just restarted. It may have more data than its status shows, unless it
// has reconnected.
func hasOutdatedRival(c *facts.Cluster, to upgrade.Node) bool {
	restarted := c.View.Nodes[c.State.Primary.Node].DownSince // not every start has a step
	if start := c.Steps.Starts(c.State.Primary.Node, c.State.Primary.Slot).Last(); start != nil {
		restarted = facts.Later(restarted, start.Since)
	}
	return c.Now.Sub(restarted) < reportAge && slices.ContainsFunc(c.Nodes, func(n upgrade.Node) bool {
		in, live := c.LiveInstance(n)
		return live && in.Streaming && !n.Primary && n.ID() != to.ID() && !facts.IsConnected(c, n)
	})
}

// bringHoldersBack returns the remedy for the synchronous replicas whose position is unknown.
func bringHoldersBack(c *facts.Cluster) (all model.Remedy) {
	for _, id := range proof.Holders(c.State) {
		n, _ := c.Node(id)
		if in, live := c.LiveInstance(n); !live || in.Unobservable != "" {
			all = all.Then(remedy.BringBack(n.Name()))
		}
	}
	return all
}

// reopenPrimary makes the running primary n writable if its data are the cluster's.
func reopenPrimary(c *facts.Cluster, p *proposal, n upgrade.Node) {
	primary, svc := c.State.Primary, c.PrimaryService()
	in := svc.LastKnown()
	fenced := in.Fenced && in.Epoch >= primary.Epoch // a promotion lifts the fence of an older epoch
	syncReplicas := in.SyncReplicas
	setting := facts.PromotionSetting(c)
	// A fenced server that has restarted as a replica needs a promotion after its unfence.
	needsPromotion := !in.Writable && (!fenced || in.Role == model.RoleReplica)
	if setting != nil && needsPromotion && svc.Traits.Can(model.OpSync) {
		syncReplicas = max(syncReplicas, setting.Replicas) // the promotion applies the setting
	}
	switch {
	case !in.Initialised:
		p.add(wait("primary-empty", n.ID(), "the primary %s has no database, and no running replica has one", n.Name()).
			With(bringReplicaBack, restoreBackup(c), remedy.OnHost(n.Name(), "set-aside").To("find a preserved copy")))
	case facts.PrimaryOnForeignHistory(c):
		p.add(wait("foreign-history", n.ID(), "the primary %s has data from %s, which this cluster did not "+
			"create, so it will not be made writable", n.Name(), model.HistoryText(in.History)).
			With(makeAuthoritative(c, n.Name()).To("keep its data"), remedy.ForceFailover(model.AnyNode).To("use another node's data")))
	case syncReplicas < primary.SyncReplicas:
		// The primary started with fewer synchronous replicas. Commit that before it takes writes.
		commitSync(c, p, syncReplicas, nil)
	case fenced:
		resumeWrites(c, p, n, model.OpUnfence)
	default:
		resumeWrites(c, p, n, model.OpPromote)
	}
}

// resumeWrites makes the recorded primary n writable with op, and reports the writes that this is
// known to discard. A promotion records where the primary continues, so that further losses can be
// reported when unreachable replicas return.
func resumeWrites(c *facts.Cluster, p *proposal, n upgrade.Node, op model.Op) {
	complete := facts.PrimaryFollowsStray(c)
	// The step itself ends that replication, so what the node shows meanwhile proves no loss.
	if !complete && !c.Steps.IsBecomingWritable(n.ID()) {
		reportWritesLostByResuming(c, p, n)
	}
	st := onPrimary(c, op)
	// What a restore leaves behind was given up on purpose, and is not reported as lost.
	if op == model.OpPromote && !complete && !c.State.Restore.In(model.RestoreStarting) {
		in := facts.PrimaryInstance(c)
		st.Args.History, st.Args.Position = in.History, in.Position
	}
	p.attempt(c, st, 0)
}
