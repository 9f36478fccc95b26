package state

import (
	"cmp"
	"slices"

	"ferryman"
	"ferryman/internal/operation"
	"ferryman/upgrade"
)

// step records the intent to run st, unless a safety rule forbids it.
func (a *applier) step(st ferryman.Step) error {
	m, ok := a.s.Members[st.Node]
	if !ok {
		return refuse("the node is not a member of the cluster")
	}
	if st.Op == "" || st.Deadline <= 0 {
		return refuse("internal error: an operation needs an operation and a deadline")
	}
	if st.Service != "" && !hasService(m, st.Service) {
		return refuse("the node has no service %q", st.Service)
	}
	for _, o := range a.s.Ledger {
		if o.Open() && o.Node == st.Node && o.Service == st.Service && o.Op.InBackupLane() == st.Op.InBackupLane() {
			return refuse("operation %d (%s) is still running on the node", o.ID, o.Op)
		}
		if o.Open() && o.Op.Reconfigures() && st.Op.Reconfigures() {
			return refuse("only one Raft membership change can run at a time, and operation %d (%s "+
				"of %s) is still running", o.ID, o.Op, a.name(o.Node))
		}
	}
	action := operation.Step(st.Op, st.Rule)
	action.Despite |= operation.Freeze.If(a.restoresPrimary(st))
	if err := cmp.Or(a.allowed(m, st), a.check(action), a.checkBackupStep(m, st),
		a.checkTopologyStep(st), a.checkDependency(st)); err != nil {
		return err
	}
	if a.targetsPrimary(st) { // lower the guarantee before the step can take effect
		a.s.Primary.SyncReplicas = min(a.s.Primary.SyncReplicas, a.syncReplicasDuring(st))
	}
	a.widenSyncSet(st)
	if st.Op == ferryman.OpRequestHosts {
		a.s.HostRequest = &ferryman.HostRequest{
			Step: a.s.LastStep + 1, Total: st.Args.Total, Remove: st.Args.Remove, Lost: st.Args.Lost, At: a.at,
		}
	}
	a.s.LastStep++
	st.ID, st.Since, st.Outcome = a.s.LastStep, a.at, nil
	if a.s.Accepted != nil {
		st.Generation = a.s.Accepted.Document.Generation
	}
	a.s.Ledger = append(a.s.Ledger, st)
	return nil
}

// syncReplicasDuring returns how many replicas are certain to have each acknowledged write while st
// changes the primary.
func (a *applier) syncReplicasDuring(st ferryman.Step) int {
	switch st.Op {
	case ferryman.OpSync, ferryman.OpPromote, ferryman.OpConfigure:
		if st.Args.Sync != nil {
			return st.Args.Sync.Replicas
		}
	}
	if st.Op == ferryman.OpConfigure { // a parameter may turn synchronous replication off
		return 0
	}
	return a.s.Primary.SyncReplicas
}

// allowed enforces the safety rules of each operation.
func (a *applier) allowed(m ferryman.Member, st ferryman.Step) error {
	if handled, err := a.checkStandbyStep(st); handled {
		return err
	}
	primary := a.s.Primary
	switch st.Op {
	case ferryman.OpInitialise:
		if a.s.Initialised {
			return refuse("the database is already initialised; new nodes must clone it")
		}
		for _, o := range a.s.Ledger {
			if o.Open() && o.Op == ferryman.OpInitialise {
				return refuse("the database is already being initialised (operation %d on %s)", o.ID, a.name(o.Node))
			}
		}
	case ferryman.OpPromote:
		if st.Node != primary.Node || st.Args.Epoch != primary.Epoch || primary.Epoch == 0 {
			return refuse("the primary of epoch %d is %s, so node %s cannot be promoted in epoch %d",
				primary.Epoch, a.name(primary.Node), m.Name, st.Args.Epoch)
		}
	case ferryman.OpFollow:
		if st.Args.Epoch != primary.Epoch {
			return refuse("the request to replicate from the primary is out of date: the current "+
				"primary has epoch %d, but the request is for epoch %d", primary.Epoch, st.Args.Epoch)
		}
		if st.Node == primary.Node {
			return refuse("the node is the primary")
		}
	case ferryman.OpFence:
		if f := a.s.Failover; f != nil && st.Node == f.From && st.Args.Kill {
			return nil
		}
		if st.Node == primary.Node && operation.Active(&a.s)&(operation.SwitchoverUndecided|operation.RestoreFencing) == 0 {
			return refuse("the primary may be fenced only during a switchover or a failover")
		}
	case ferryman.OpUnfence:
		if st.Node != primary.Node {
			return refuse("only the primary, %s, may be unfenced (made writable again)", a.name(primary.Node))
		}
	case ferryman.OpClone, ferryman.OpRewind:
		if st.Node == primary.Node {
			return refuse("the primary's data must not be replaced")
		}
	case ferryman.OpUpkeep, ferryman.OpUpkeepStop:
		return cmp.Or(a.check(operation.RelyOnPrimary), a.checkUpkeep(m, st))
	case ferryman.OpStop, ferryman.OpExit:
		return a.mayDisrupt(m, st)
	case ferryman.OpDepart, ferryman.OpRemove:
		if m.Want != ferryman.WantLeaving {
			return refuse("the node has not been asked to leave")
		}
		if st.Node == primary.Node {
			return refuse("the node is the primary")
		}
	}
	return nil
}

// mayDisrupt allows a step to take its node out of service only during a node update or within the
// disruption budget.
func (a *applier) mayDisrupt(m ferryman.Member, st ferryman.Step) error {
	p, carried := a.passage(st.Node)
	if st.Op == ferryman.OpExit {
		if !carried || p.Part != ferryman.PartAgents {
			return refuse("an agent may be restarted only while a rollout is updating it")
		}
		return nil
	}
	if carried && p.Part == ferryman.PartDatabase && (p.Service == "" || p.Service == st.Service) {
		return nil
	}
	if a.targetsPrimary(st) {
		return refuse("the node is the primary")
	}
	if a.s.AwaitsReclone(st.Node) {
		return nil
	}
	return a.checkBudget(st.Node)
}

// targetsPrimary reports whether st concerns the primary's service. Before FormatKeys, any step on
// the primary's node does.
func (a *applier) targetsPrimary(st ferryman.Step) bool {
	p := a.s.Primary
	return st.Node == p.Node && (st.Service == p.Slot || a.s.Format < ferryman.FormatKeys)
}

// checkBudget refuses to take another node down if that would exceed the disruption budget.
func (a *applier) checkBudget(id ferryman.NodeID) error {
	if g := upgrade.Room(a.s, upgrade.Taken(a.s), id); !g.Open() {
		return refuse("%s", g.Reason)
	}
	return nil
}

func (a *applier) passage(id ferryman.NodeID) (ferryman.Passage, bool) {
	if !a.s.Rollout.Open() {
		return ferryman.Passage{}, false
	}
	p, ok := a.s.Rollout.Passages[id]
	return p, ok
}

// outcome closes a step. Outcomes can arrive more than once; only the first counts.
func (a *applier) outcome(o ferryman.Outcome) error {
	i := slices.IndexFunc(a.s.Ledger, func(st ferryman.Step) bool { return st.ID == o.Step })
	if i < 0 {
		return nil
	}
	st := a.s.Ledger[i]
	if !st.Open() {
		return nil
	}
	switch o.Status {
	case ferryman.StatusDone, ferryman.StatusFailed, ferryman.StatusTimedOut, ferryman.StatusCancelled:
	default:
		return refuse("internal error: operation %d has invalid outcome %q", o.Step, o.Status)
	}
	o, err := a.checkDependentOutcome(st, o)
	if err != nil {
		return err
	}
	// Take the duration from the node's clock and the end time from the leader's.
	if took := o.Ended.Sub(o.Began); !o.Began.IsZero() && took >= 0 {
		o.Began = a.at.Add(-took)
	}
	o.Ended = a.at
	st.Outcome = &o
	a.s.Ledger[i] = st
	a.resolveDependents(st)
	a.clearSuperseded(st)
	a.reportNotes(st)
	switch {
	case !o.Done():
		a.event("step", ferryman.EventStepFailed, st.Node, st.ID, o.Status != ferryman.StatusCancelled,
			"%s on %s (attempt %d) %s: %s", st.Op, a.name(st.Node), st.Attempt, o.Status, o.Reason)
	case st.Op == ferryman.OpPreflight && st.Args.Epoch > 0 && a.s.Format >= ferryman.FormatControls:
		// The switchover or failover that asked reports the blockers.
		a.cancelPromotionIfSourceLives(st)
	case st.Op == ferryman.OpPreflight && len(o.Result.Blockers) > 0:
		// Older agents do not emit this event, and a lease's serial depends on the event count.
		if a.s.Format >= ferryman.FormatKeys && !a.blockedBefore(a.s.Ledger[:i], st) {
			a.event("preflight", ferryman.EventPreflightFailed, st.Node, st.ID, true,
				"the rollout of generation %d is blocked by a preflight check on %s: %s",
				st.Generation, a.name(st.Node), o.Result.Blockers[0])
		}
	case st.Op == ferryman.OpInitialise:
		a.s.Initialised, a.s.Founder = true, st.Node
		a.event("database", ferryman.EventDatabaseInitialised, st.Node, st.ID, false,
			"the database was initialised on %s", a.name(st.Node))
	case st.Op == ferryman.OpPromote:
		a.promoted(st)
	case st.Op == ferryman.OpStart && st.Rule == ferryman.RuleRepair && (a.s.Primary.Epoch > 0 || a.s.Topology != nil):
		text := "the database on " + a.name(st.Node) + " was started"
		if a.s.Topology != nil {
			text = "service " + st.Service + " on " + a.name(st.Node) + " was started"
		}
		if o.Reason != "" {
			text += ": " + o.Reason
		}
		a.event("database", ferryman.EventDatabaseStarted, st.Node, st.ID, false, "%s", text)
	case o.Result.SetAside != "" && (st.Op == ferryman.OpClone || a.s.Format >= ferryman.FormatKeys):
		a.event("data", ferryman.EventDataPreserved, st.Node, st.ID, true,
			"the old data on %s were preserved in %s; remove them with `ferryman set-aside` when no longer needed",
			a.name(st.Node), o.Result.SetAside)
	}
	if st.Op == ferryman.OpConfigure && o.Done() {
		a.recordAdoptedParameters(st)
	}
	a.backupOutcome(i)
	if st.Op == ferryman.OpRequestHosts && a.s.HostRequest != nil && a.s.HostRequest.Step == st.ID {
		h := *a.s.HostRequest
		h.Answered = o.Done()
		a.s.HostRequest = &h
	}
	return nil
}

// blockedBefore reports whether the node's previous preflight for the same generation was blocked
// too. Preflights repeat, and one event is enough.
func (a *applier) blockedBefore(earlier []ferryman.Step, st ferryman.Step) bool {
	for _, o := range slices.Backward(earlier) {
		if o.Op == st.Op && o.Node == st.Node && o.Service == st.Service && o.Generation == st.Generation && o.Outcome.Done() {
			return len(o.Outcome.Result.Blockers) > 0
		}
	}
	return false
}

// promoted records the history that the promotion started. A primary that is promoted again after a
// restart may start another one in the same epoch.
func (a *applier) promoted(st ferryman.Step) {
	p := a.s.Primary
	if st.Node != p.Node || st.Args.Epoch != p.Epoch {
		return
	}
	a.event("primary", ferryman.EventPrimaryPromoted, st.Node, st.ID, false,
		"%s accepts writes in epoch %d, starting at %s", a.name(st.Node), p.Epoch, st.Outcome.Result.Place())
	if a.s.Restore.In(ferryman.RestoreStarting) {
		a.finishRestore("")
	}
	if st.Outcome.Result.History == p.History {
		return
	}
	a.nextHistory(st.Outcome.Result.History)
}
