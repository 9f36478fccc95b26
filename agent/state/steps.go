package state

import (
	"cmp"
	"slices"

	"ferryman/internal/rules/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// step records the intent to run st, unless a safety rule forbids it.
func (a *applier) step(st model.Step) error {
	m, ok := a.s.Members[st.Node]
	inLane := a.openStep(func(o model.Step) bool {
		return o.Node == st.Node && o.Service == st.Service && o.Op.InBackupLane() == st.Op.InBackupLane()
	})
	switch change := a.openStep(func(o model.Step) bool { return o.Op.Reconfigures() }); {
	case !ok:
		return refuse("the node is not a member of the cluster")
	case st.Op == "" || st.Deadline <= 0:
		return refuse("internal error: an operation needs an operation and a deadline")
	case st.Service != "" && !hasService(m, st.Service):
		return refuse("the node has no service %q", st.Service)
	case inLane != nil:
		return refuse("operation %d (%s) is still running on the node", inLane.ID, inLane.Op)
	case change != nil && st.Op.Reconfigures():
		return refuse("only one Raft membership change can run at a time, and operation %d (%s "+
			"of %s) is still running", change.ID, change.Op, a.name(change.Node))
	}
	action := operation.Step(st.Op, st.Rule)
	action.Despite |= operation.Freeze.If(a.restoresPrimary(st))
	if err := cmp.Or(a.allowed(m, st), a.check(action), a.checkBackupStep(m, st),
		a.checkTopologyStep(st), a.checkMajorStep(st), a.checkDependency(st)); err != nil {
		return err
	}
	if a.changesSyncSet(st) {
		a.anticipateSyncChange(st)
	}
	if st.Op == model.OpPromote || st.Op == model.OpUnfence {
		a.sealUndo()
	}
	a.s.LastStep++
	st.ID, st.Since, st.Outcome = a.s.LastStep, a.at, nil
	if a.s.Accepted != nil {
		st.Generation = a.s.Accepted.Document.Generation
	}
	if st.Op == model.OpRequestHosts {
		a.s.HostRequest = &model.HostRequest{
			Step: st.ID, Total: st.Args.Total, Remove: st.Args.Remove, Lost: st.Args.Lost, At: a.at,
		}
	}
	a.s.Ledger = append(a.s.Ledger, st)
	return nil
}

// allowed enforces the safety rules of each operation.
func (a *applier) allowed(m model.Member, st model.Step) error {
	is := func(ops ...model.Op) bool { return slices.Contains(ops, st.Op) }
	primary, standby, onPrimary := a.s.Primary, a.s.Standby, st.Node == a.s.Primary.Node
	switch {
	case is(model.OpFence) && onPrimary && st.Rule == model.RuleStandby:
		if !a.s.WantsDemotion() {
			return refuse("the cluster is not being demoted")
		}
		return a.check(operation.RelyOnPrimary)
	case standby == nil && st.Args.Standby:
		return refuse("this is not a standby cluster")
	case standby != nil && is(model.OpInitialise, model.OpRewind):
		return refuse("this is a standby cluster")
	case standby != nil && is(model.OpClone, model.OpFollow):
		if !st.Args.Standby || st.Args.Epoch != standby.Epoch {
			return refuse("the nodes of a standby cluster may replicate only from the source "+
				"cluster (epoch %d)", standby.Epoch)
		}
	case is(model.OpInitialise) && a.s.Initialised:
		return refuse("the database is already initialised; new nodes must clone it")
	case is(model.OpInitialise):
		if o := a.openStep(func(o model.Step) bool { return o.Op == st.Op }); o != nil {
			return refuse("the database is already being initialised (operation %d on %s)", o.ID, a.name(o.Node))
		}
	case is(model.OpPromote) && (!onPrimary || st.Args.Epoch != primary.Epoch || primary.Epoch == 0):
		return refuse("the primary of epoch %d is %s, so node %s cannot be promoted in epoch %d",
			primary.Epoch, a.name(primary.Node), m.Name, st.Args.Epoch)
	case is(model.OpFollow) && st.Args.Epoch != primary.Epoch:
		return refuse("the request to replicate from the primary is out of date: the current "+
			"primary has epoch %d, but the request is for epoch %d", primary.Epoch, st.Args.Epoch)
	case is(model.OpDepart, model.OpRemove) && m.Want != model.WantLeaving:
		return refuse("the node has not been asked to leave")
	case is(model.OpFollow, model.OpDepart, model.OpRemove) && onPrimary:
		return refuse("the node is the primary")
	case is(model.OpFence) && a.s.Failover != nil && st.Node == a.s.Failover.From && st.Args.Kill:
		return nil
	case is(model.OpFence) && onPrimary && (st.Rule != model.RuleMajor || a.s.Major == nil) &&
		operation.Active(&a.s)&(operation.SwitchoverUndecided|operation.RestoreFencing) == 0:
		return refuse("the primary may be fenced only during a switchover or a failover")
	case is(model.OpUnfence) && !onPrimary:
		return refuse("only the primary, %s, may be unfenced (made writable again)", a.name(primary.Node))
	case is(model.OpClone, model.OpRewind) && onPrimary:
		return refuse("the primary's data must not be replaced")
	case is(model.OpUpkeep, model.OpUpkeepStop):
		return cmp.Or(a.check(operation.RelyOnPrimary), a.checkUpkeep(m, st))
	case is(model.OpStop, model.OpExit):
		return a.mayDisrupt(st)
	}
	return nil
}

// mayDisrupt allows a step to take its node out of service only during a node update or within the
// disruption budget.
func (a *applier) mayDisrupt(st model.Step) error {
	switch update, _ := a.passage(st.Node); {
	case st.Op == model.OpExit && update.Part != model.PartAgents:
		return refuse("an agent may be restarted only while a rollout is updating it")
	case st.Op == model.OpExit:
	case update.Part == model.PartDatabase && (update.Service == "" || update.Service == st.Service):
	case a.targetsPrimary(st):
		return refuse("the node is the primary")
	case !a.s.AwaitsReclone(st.Node):
		return a.checkBudget(st.Node)
	}
	return nil
}

// targetsPrimary reports whether st concerns the primary's service. Before FormatKeys, any step on
// the primary's node does.
func (a *applier) targetsPrimary(st model.Step) bool {
	p := a.s.Primary
	return st.Node == p.Node && (st.Service == p.Slot || a.s.Format < model.FormatKeys)
}

// checkBudget refuses to take another node down if that would exceed the disruption budget.
func (a *applier) checkBudget(id model.NodeID) error {
	if g := upgrade.Room(a.s, upgrade.Taken(a.s), id); !g.Open() {
		return refuse("%s", g.Reason)
	}
	return nil
}

func (a *applier) passage(id model.NodeID) (model.Passage, bool) {
	if !a.s.Rollout.Open() {
		return model.Passage{}, false
	}
	p, ok := a.s.Rollout.Passages[id]
	return p, ok
}

// outcome closes a step. Outcomes can arrive more than once; only the first counts.
func (a *applier) outcome(o model.Outcome) error {
	i := slices.IndexFunc(a.s.Ledger, func(st model.Step) bool { return st.ID == o.Step })
	if i < 0 || !a.s.Ledger[i].Open() {
		return nil
	}
	st := a.s.Ledger[i]
	switch o.Status {
	case model.StatusDone, model.StatusFailed, model.StatusTimedOut, model.StatusCancelled:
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
		a.event("step", model.EventStepFailed, st.Node, st.ID, o.Status != model.StatusCancelled,
			"%s%s on %s (attempt %d) %s: %s", st.Op, model.InRepository(st.OnSecond()), a.name(st.Node),
			st.Attempt, o.Status, o.Reason)
	case st.Op == model.OpPreflight && st.Args.Epoch > 0 && a.s.Format >= model.FormatControls:
		// The switchover or failover that asked reports the blockers.
		a.cancelPromotionIfSourceLives(st)
	case st.Op == model.OpPreflight && len(o.Result.Blockers) > 0:
		// Older agents do not emit this event, and a lease's serial depends on the event count.
		if a.s.Format >= model.FormatKeys && !a.blockedBefore(a.s.Ledger[:i], st) {
			a.event("preflight", model.EventPreflightFailed, st.Node, st.ID, true,
				"the rollout of generation %d is blocked by a preflight check on %s: %s",
				st.Generation, a.name(st.Node), o.Result.Blockers[0])
		}
	case st.Op == model.OpInitialise:
		a.s.Initialised, a.s.Founder = true, st.Node
		a.event("database", model.EventDatabaseInitialised, st.Node, st.ID, false,
			"the database was initialised on %s", a.name(st.Node))
	case st.Op == model.OpPromote:
		a.promoted(st)
	case st.Op == model.OpStart && st.Rule == model.RuleRepair && (a.s.Primary.Epoch > 0 || a.s.Topology != nil):
		what := "the database"
		if a.s.Topology != nil {
			what = "service " + st.Service
		}
		a.event("database", model.EventDatabaseStarted, st.Node, st.ID, false,
			"%s on %s was started%s", what, a.name(st.Node), upgrade.Detail(o.Reason))
	case o.Result.SetAside != "" && (st.Op == model.OpClone || a.s.Format >= model.FormatKeys):
		a.event("data", model.EventDataPreserved, st.Node, st.ID, true,
			"the old data on %s were preserved in %s; remove them with `ferryman set-aside` when no longer needed",
			a.name(st.Node), o.Result.SetAside)
	}
	if st.Op == model.OpConfigure && o.Done() {
		a.recordAdoptedParameters(st)
	}
	a.backupOutcome(st)
	a.majorOutcome(st)
	if r := a.s.HostRequest; r != nil && r.Step == st.ID {
		r.Answered = o.Done()
	}
	return nil
}

// blockedBefore reports whether the node's previous preflight for the same generation was blocked
// too. Preflights repeat, and one event is enough.
func (a *applier) blockedBefore(earlier []model.Step, st model.Step) bool {
	for _, o := range slices.Backward(earlier) {
		if o.Op == st.Op && o.Node == st.Node && o.Service == st.Service && o.Generation == st.Generation && o.Outcome.Done() {
			return len(o.Outcome.Result.Blockers) > 0
		}
	}
	return false
}

// promoted records the history that the promotion started. A primary that is promoted again after a
// restart may start another one in the same epoch.
func (a *applier) promoted(st model.Step) {
	p := a.s.Primary
	if st.Node != p.Node || st.Args.Epoch != p.Epoch {
		return
	}
	a.event("primary", model.EventPrimaryPromoted, st.Node, st.ID, false,
		"%s accepts writes in epoch %d, starting at %s", a.name(st.Node), p.Epoch, st.Outcome.Result.Place())
	if a.s.Restore.In(model.RestoreStarting) {
		a.finishRestore("")
	}
	if st.Outcome.Result.History != p.History {
		a.nextHistory(st.Outcome.Result.History)
	}
}
