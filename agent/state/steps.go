package state

import (
	"cmp"
	"fmt"
	"slices"

	"ferryman/agent/state/internal/backups"
	"ferryman/agent/state/internal/major"
	"ferryman/agent/state/internal/primary"
	"ferryman/agent/state/internal/rollout"
	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// openStep records the intent to run st, unless a safety rule forbids it.
func openStep(tx *txn.Tx, st model.Step) error {
	m, ok := tx.State.Members[st.Node]
	inLane := tx.OpenStep(func(o model.Step) bool {
		return o.Node == st.Node && o.Service == st.Service && o.Op.InBackupLane() == st.Op.InBackupLane()
	})
	switch change := tx.OpenStep(func(o model.Step) bool { return o.Op.Reconfigures() }); {
	case !ok:
		return txn.Refuse("the node is not a member of the cluster")
	case st.Op == "" || st.Deadline <= 0:
		return txn.Refuse("internal error: an operation needs an operation and a deadline")
	case st.Service != "" && !txn.HasService(m, st.Service):
		return txn.Refuse("the node has no service %q", st.Service)
	case inLane != nil:
		return txn.Refuse("operation %d (%s) is still running on the node", inLane.ID, inLane.Op)
	case change != nil && st.Op.Reconfigures():
		return txn.Refuse("only one Raft membership change can run at a time, and operation %d (%s "+
			"of %s) is still running", change.ID, change.Op, tx.Name(change.Node))
	}
	if op := operation.ExcludesStep(&tx.State, st); op != nil {
		return txn.Refuse("%s", op.Explain(&tx.State, st.Node).Reason)
	}
	action := operation.Step(st.Op, st.Rule)
	action.Despite |= operation.Freeze.If(restoresPrimary(tx, st))
	if err := cmp.Or(checkAllowed(tx, m, st), tx.Check(action), backups.CheckStep(tx, m, st),
		checkTopologyStep(tx, st), major.CheckStep(tx, st), checkDependency(tx, st)); err != nil {
		return err
	}
	if primary.ChangesSyncSet(tx, st) {
		primary.AnticipateSyncChange(tx, st)
	}
	if st.Op == model.OpPromote || st.Op == model.OpUnfence {
		major.SealUndo(tx)
	}
	tx.State.LastStep++
	st.ID, st.Since, st.Outcome = tx.State.LastStep, tx.At, nil
	if tx.State.Accepted != nil {
		st.Generation = tx.State.Accepted.Document.Generation
	}
	if st.Op == model.OpRequestHosts {
		tx.State.HostRequest = &model.HostRequest{
			Step: st.ID, Total: st.Args.Total, Remove: st.Args.Remove, Lost: st.Args.Lost, At: tx.At,
		}
	}
	tx.State.Steps = append(tx.State.Steps, st)
	return nil
}

// checkAllowed enforces the safety rules of each operation.
func checkAllowed(tx *txn.Tx, m model.Member, st model.Step) error {
	is := func(ops ...model.Op) bool { return slices.Contains(ops, st.Op) }
	primary, standby, onPrimary := tx.State.Primary, tx.State.Standby, st.Node == tx.State.Primary.Node
	switch {
	case (st.Op.IsHostTask() || is(model.OpCheckShutdown)) && tx.State.Format < model.FormatHosts,
		is(model.OpRestartPooler) && tx.State.Format < model.FormatTenantPooler,
		st.Args.Copy != nil && tx.State.Format < model.FormatInPlace:
		return txn.Refuse("an older agent in this cluster does not support this operation")
	case m.IsTemporary() && st.Service != "" && !is(model.OpSwitch):
		return txn.Refuse("a temporary host runs no database")
	case st.Overwrites() && !tx.State.MayOverwrite(st.Node):
		return txn.Refuse("the node's data must not be overwritten while it may have the only replica of a commit")
	case is(model.OpShutdown) && !tx.State.Shutdown.KeepsStopped():
		return txn.Refuse("the cluster is not being stopped")
	case is(model.OpFence) && onPrimary && st.Rule == model.RuleStandby:
		if !tx.State.WantsDemotion() {
			return txn.Refuse("the cluster is not being demoted")
		}
		return tx.Check(operation.RelyOnPrimary)
	case standby == nil && st.Args.Standby:
		return txn.Refuse("this is not a standby cluster")
	case standby != nil && is(model.OpInitialise, model.OpRewind):
		return txn.Refuse("this is a standby cluster")
	case standby != nil && is(model.OpClone, model.OpFollow):
		if !st.Args.Standby || st.Args.Epoch != standby.Epoch {
			return txn.Refuse("the nodes of a standby cluster may replicate only from the source "+
				"cluster (epoch %d)", standby.Epoch)
		}
	case is(model.OpInitialise) && tx.State.Initialised:
		return txn.Refuse("the database is already initialised; new nodes must clone it")
	case is(model.OpInitialise):
		if o := tx.OpenStep(func(o model.Step) bool { return o.Op == st.Op }); o != nil {
			return txn.Refuse("the database is already being initialised (operation %d on %s)", o.ID, tx.Name(o.Node))
		}
	case is(model.OpPromote) && (!onPrimary || st.Args.Epoch != primary.Epoch || primary.Epoch == 0):
		return txn.Refuse("the primary of epoch %d is %s, so node %s cannot be promoted in epoch %d",
			primary.Epoch, tx.Name(primary.Node), m.Name, st.Args.Epoch)
	case is(model.OpFollow) && st.Args.Epoch != primary.Epoch:
		return txn.Refuse("the request to replicate from the primary is out of date: the current "+
			"primary has epoch %d, but the request is for epoch %d", primary.Epoch, st.Args.Epoch)
	case is(model.OpDepart, model.OpRemove) && m.Want != model.WantLeaving:
		return txn.Refuse("the node has not been asked to leave")
	case is(model.OpFollow, model.OpDepart, model.OpRemove) && onPrimary:
		return txn.Refuse("the node is the primary")
	case is(model.OpFence) && tx.State.Failover != nil && st.Node == tx.State.Failover.From && st.Args.Kill:
		return nil
	case is(model.OpFence) && onPrimary && (st.Rule != model.RuleMajor || tx.State.Major == nil) &&
		operation.Active(&tx.State)&(operation.SwitchoverUndecided|operation.RestoreFencing) == 0:
		return txn.Refuse("the primary may be fenced only during a switchover or a failover")
	case is(model.OpUnfence) && !onPrimary:
		return txn.Refuse("only the primary, %s, may be unfenced (made writable again)", tx.Name(primary.Node))
	case is(model.OpClone, model.OpRewind) && onPrimary:
		return txn.Refuse("the primary's data must not be replaced")
	case is(model.OpUpkeep, model.OpUpkeepStop):
		return cmp.Or(tx.Check(operation.RelyOnPrimary), checkUpkeep(tx, m, st))
	case is(model.OpStop, model.OpExit):
		return mayDisrupt(tx, st)
	}
	return nil
}

// mayDisrupt allows a step to take its node out of service only during a node update or within the
// disruption budget.
func mayDisrupt(tx *txn.Tx, st model.Step) error {
	switch update, _ := tx.NodeUpdate(st.Node); {
	case st.Op == model.OpExit && update.Part != model.PartAgents:
		return txn.Refuse("an agent may be restarted only while a rollout is updating it")
	case st.Op == model.OpExit:
	case update.Part == model.PartDatabase && (update.Service == "" || update.Service == st.Service):
	case tx.TargetsPrimary(st):
		return txn.Refuse("the node is the primary")
	case !tx.State.AwaitsReclone(st.Node):
		return rollout.CheckBudget(tx, st.Node)
	}
	return nil
}

// closeStep closes a step. Outcomes can arrive more than once; only the first counts.
func closeStep(tx *txn.Tx, o model.Outcome) error {
	i := slices.IndexFunc(tx.State.Steps, func(st model.Step) bool { return st.ID == o.Step })
	if i < 0 || !tx.State.Steps[i].Open() {
		return nil
	}
	st := tx.State.Steps[i]
	switch o.Status {
	case model.StatusDone, model.StatusFailed, model.StatusTimedOut, model.StatusCancelled:
	default:
		return txn.Refuse("internal error: operation %d has invalid outcome %q", o.Step, o.Status)
	}
	o, err := checkDependentOutcome(tx, st, o)
	if err != nil {
		return err
	}
	// Take the duration from the node's clock and the end time from the leader's.
	if took := o.Ended.Sub(o.Began); !o.Began.IsZero() && took >= 0 {
		o.Began = tx.At.Add(-took)
	}
	o.Ended = tx.At
	st.Outcome = &o
	tx.State.Steps[i] = st
	resolveDependents(tx, st)
	primary.ClearSuperseded(tx, st)
	reportNotes(tx, st)
	switch {
	case !o.Done():
		tx.Event("step", model.EventStepFailed, st.Node, st.ID, o.Status != model.StatusCancelled,
			"%s%s on %s (attempt %d) %s: %s", st.Op, model.InRepository(st.OnSecond()), tx.Name(st.Node),
			st.Attempt, o.Status, o.Reason)
	case st.Op == model.OpPreflight && st.Args.Epoch > 0 && tx.State.Format >= model.FormatControls:
		// No event here: the switchover or failover that ran the preflight reports its blockers.
		cancelPromotionIfSourceLives(tx, st)
	case st.Op == model.OpPreflight && len(o.Result.Blockers) > 0:
		// Older agents do not emit this event, and a lease's serial depends on the event count.
		if tx.State.Format >= model.FormatKeys && !blockedBefore(tx, tx.State.Steps[:i], st) {
			what := fmt.Sprintf("the rollout of generation %d", st.Generation)
			if st.Rule == model.RuleMembers {
				what = "the use of the spare service " + st.Service
			}
			tx.Event("preflight", model.EventPreflightFailed, st.Node, st.ID, true,
				"%s is blocked by a preflight check on %s: %s", what, tx.Name(st.Node), o.Result.Blockers[0])
		}
	case st.Op == model.OpInitialise:
		tx.State.Initialised, tx.State.Founder = true, st.Node
		tx.Event("database", model.EventDatabaseInitialised, st.Node, st.ID, false,
			"the database was initialised on %s", tx.Name(st.Node))
	case st.Op == model.OpPromote:
		recordPromotion(tx, st)
	case st.Op == model.OpStart && st.Rule == model.RuleRepair && (tx.State.Primary.Epoch > 0 || tx.State.Topology != nil):
		what := "the database"
		if tx.State.Topology != nil {
			what = "service " + st.Service
		}
		tx.Event("database", model.EventDatabaseStarted, st.Node, st.ID, false,
			"%s on %s was started%s", what, tx.Name(st.Node), upgrade.Detail(o.Reason))
	case o.Result.SetAside != "" && (st.Op == model.OpClone || tx.State.Format >= model.FormatKeys):
		tx.Event("data", model.EventDataPreserved, st.Node, st.ID, true,
			"the old data on %s were preserved in %s; remove them with `ferryman set-aside` when no longer needed",
			tx.Name(st.Node), o.Result.SetAside)
	}
	if st.Op == model.OpConfigure && o.Done() {
		recordAdoptedParameters(tx, st)
	}
	backups.RecordOutcome(tx, st)
	major.RecordOutcome(tx, st)
	if r := tx.State.HostRequest; r != nil && r.Step == st.ID {
		r.Answered = o.Done()
	}
	return nil
}

// blockedBefore reports whether the node's previous preflight for the same generation was blocked
// too. Preflights repeat, and one event is enough.
func blockedBefore(tx *txn.Tx, earlier []model.Step, st model.Step) bool {
	for _, o := range slices.Backward(earlier) {
		if o.Op == st.Op && o.Node == st.Node && o.Service == st.Service && o.Generation == st.Generation && o.Outcome.Done() {
			return len(o.Outcome.Result.Blockers) > 0
		}
	}
	return false
}

// recordPromotion records the history that the promotion started. A primary that is promoted again
// after a restart may start another one in the same epoch.
func recordPromotion(tx *txn.Tx, st model.Step) {
	p := tx.State.Primary
	if st.Node != p.Node || st.Args.Epoch != p.Epoch {
		return
	}
	tx.Event("primary", model.EventPrimaryPromoted, st.Node, st.ID, false,
		"%s accepts writes in epoch %d, starting at %s", tx.Name(st.Node), p.Epoch, st.Outcome.Result.Place())
	if tx.State.Restore.In(model.RestoreStarting) {
		backups.FinishRestore(tx, "")
	}
	if st.Outcome.Result.History != p.History {
		primary.NextHistory(tx, st.Outcome.Result.History)
	}
}

// checkDependency validates a step that is committed before its arguments are known. Only the
// verification of a switchover candidate may be: it changes nothing, and committing it together
// with the fence saves a Raft round trip while writes are blocked.
func checkDependency(tx *txn.Tx, st model.Step) error {
	sw := tx.State.Switchover
	switch fence, ok := tx.State.Step(st.After); {
	case st.After == 0:
	case tx.State.Format < model.FormatKeys:
		return txn.Refuse("an operation cannot be scheduled to follow another until all agents are upgraded "+
			"(the cluster state has format %d)", tx.State.Format)
	case sw == nil || sw.Committed || sw.Back != "" || st.Rule != model.RulePrimary ||
		st.Op != model.OpVerify || st.Node != sw.To || st.Service != sw.Slot:
		return txn.Refuse("internal error: only the check of a switchover candidate may be scheduled to " +
			"follow another operation")
	case !ok || !fence.Open() || fence.ID < sw.FirstStep || fence.Rule != model.RulePrimary ||
		fence.Op != model.OpFence || fence.Node != sw.From:
		return txn.Refuse("internal error: the check of the switchover candidate is set to follow operation "+
			"%d, which is not a running fence of the primary %s",
			st.After, tx.Name(sw.From))
	case st.Args.History != "" || st.Args.Position > 0:
		return txn.Refuse("internal error: the check of a switchover candidate must use the old primary's " +
			"final replication position, not one of its own")
	}
	return nil
}

// resolveDependents passes the result of a finished step to the steps that depend on it, or cancels
// them if it failed.
func resolveDependents(tx *txn.Tx, before model.Step) {
	if !before.Outcome.Done() {
		tx.CancelSteps(fmt.Sprintf("operation %s on %s did not succeed", before.Op, tx.Name(before.Node)),
			func(st model.Step) bool { return st.After == before.ID })
	}
	for i := range tx.State.Steps {
		if st := &tx.State.Steps[i]; st.Outcome == nil && st.After == before.ID {
			st.Args.History, st.Args.Position = before.Outcome.Result.History, before.Outcome.Result.Position
		}
	}
}

// checkDependentOutcome turns the success of a dependent step into a failure unless the node
// verified the committed position. The node was given its position before that was committed.
func checkDependentOutcome(tx *txn.Tx, st model.Step, o model.Outcome) (model.Outcome, error) {
	if st.After == 0 || !o.Done() {
		return o, nil
	}
	before, ok := tx.State.Step(st.After)
	if ok && before.Open() {
		return o, txn.Refuse("this operation must wait for operation %d (%s), which has not finished", before.ID, before.Op)
	}
	if want := st.Args.Place(); ok && !before.Outcome.Done() || o.Told == nil || *o.Told != want {
		o.Status, o.Reason = model.StatusFailed,
			"the switchover candidate did not confirm that it has reached the old primary's final "+
				"position, "+want.String()
	}
	return o, nil
}

// restoresPrimary reports whether st only brings the recorded primary back, which a freeze allows.
func restoresPrimary(tx *txn.Tx, st model.Step) bool {
	return tx.State.Format >= model.FormatControls && tx.TargetsPrimary(st) &&
		(st.Op == model.OpStart || st.Op == model.OpUnfence || st.Op == model.OpPromote)
}

// checkUpkeep refuses an upkeep step that could get in the way of more important work. Such a step
// belongs to the node rather than the service, so that no fence or repair has to wait for it.
func checkUpkeep(tx *txn.Tx, m model.Member, st model.Step) error {
	task := st.Args.Upkeep
	switch {
	case tx.State.Format < model.FormatControls:
		return txn.Refuse("database cleanup tasks, such as dropping a replication slot, cannot run until "+
			"all agents are upgraded (the cluster state must have format %d)", model.FormatControls)
	case task == nil || task.Op() != st.Op || st.Service != "":
		return txn.Refuse("internal error: the database maintenance request has no task, or names the wrong " +
			"operation or service")
	case !txn.HasService(m, task.Service):
		return txn.Refuse("%s has no service %q", m.Name, task.Service)
	case !task.Stops:
		return nil
	case st.Node == tx.State.Primary.Node && task.Service == tx.State.Primary.Slot:
		return txn.Refuse("database maintenance tasks are not allowed to stop the primary")
	}
	st.Service = task.Service
	return mayDisrupt(tx, st)
}

// reportNotes emits an event for each side effect of a closed step, even a failed one.
func reportNotes(tx *txn.Tx, st model.Step) {
	if tx.State.Format < model.FormatControls {
		return
	}
	for _, note := range st.Outcome.Result.Notes {
		tx.Event("database", model.EventDatabaseChanged, st.Node, st.ID, false, "%s: %s", tx.Name(st.Node), note)
	}
}
