// Package plan decides what the cluster does next. Next is a pure function of the replicated
// state, the leader's view and the time, and works in three stages:
//
//  1. Packages internal/facts and internal/steplog derive read-only facts from the input.
//  2. Each rule reads the facts and adds steps, transitions and waits to a proposal.
//  3. Admission takes the proposals in order of priority and turns steps that conflict with an
//     earlier one, or exceed the disruption budget, into waits.
//
// Only a function that takes a *proposal can propose anything, and no such function returns a
// result. docs/development/planner.md lists the rules and has diagrams of switchover and failover.
package plan

import (
	"slices"
	"time"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/operation"
	"ferryman/model"
)

// Next returns what to do now. A decision to do nothing always has a Wait that says why.
func Next(s model.State, v model.View, now time.Time) model.Decision {
	switch {
	case s.Cluster == "":
		return only(model.RuleMembers, wait("no-cluster", "", "the cluster has not been created yet"))
	case v.Raft[v.Self] == "":
		return only(model.RuleMembers,
			wait("no-configuration", "", "the Raft leader has not loaded the list of Raft members yet"))
	case s.Outdated():
		return raiseOutdatedFormat(s, v)
	}
	c := facts.New(s, hideSuperseded(s, v), now)
	a := newAdmission(c)
	active := facts.Operations(c) | operation.Demotion.If(isDemoting(c))
	for _, r := range rules {
		if r.during != always && r.during&active == 0 || operation.Conflict(active, r.action) != nil {
			continue
		}
		var p proposal
		r.propose(c, &p)
		a.admit(r.name, p)
		if slices.ContainsFunc(a.decision.Transitions, operation.ChangesClaims) { // the next pass asks the others
			break
		}
	}
	a.endPoolerPause()
	d := a.decision
	if len(d.Steps)+len(d.Transitions)+len(d.Cancel)+len(d.Waits) == 0 {
		return only(model.RuleUpgrade, wait("idle", "", "nothing to do"))
	}
	return equipClones(c, v, recloneSuperseded(c, d))
}

func only(name model.Rule, w *model.Wait) model.Decision {
	w.Rule = name
	return model.Decision{Waits: []model.Wait{*w}}
}

// A rule proposes what one concern needs. Its name is recorded in its steps and waits; several
// rules can share a name.
type rule struct {
	name    model.Rule
	propose func(*facts.Cluster, *proposal)
	action  operation.Action // the rule is skipped while an operation excludes this
	during  operation.Set    // the rule runs only during one of these phases
}

const always operation.Set = 0

var (
	bookkeeping = operation.Action{}
	evenFrozen  = operation.Action{Needs: operation.Databases}
	evenHeld    = operation.Action{Needs: operation.Databases, Despite: operation.Pause}
	ordinary    = operation.Action{Needs: operation.Managed}
	// A role change runs to its end during a freeze, and may need databases started.
	finishing = operation.Action{Needs: operation.Managed, For: model.RulePrimary}
)

// rules lists the rules, highest priority first.
var rules = []rule{
	{model.RuleResume, expireHolds, bookkeeping, always},
	{model.RuleMembers, claimTemporaryHost, ordinary, always},
	{model.RuleStandby, demoteCluster, bookkeeping, operation.Demotion},
	{model.RuleRestore, runRestore, evenFrozen, always},
	{model.RuleMajor, runMajor, operation.MajorWork, always},
	{model.RuleStandby, runStandby, ordinary, always},
	{model.RulePrimary, claimPrimary, evenFrozen, always},
	{model.RulePrimary, keepFrozenPrimary, evenFrozen, operation.Freeze},
	{model.RulePrimary, reportLossDuringHold, bookkeeping, operation.Freeze | operation.Pause | operation.MajorStopped},
	{model.RulePrimary, managePrimary, finishing, always},
	{model.RuleUpkeep, recordSlots, bookkeeping, always},
	{model.RuleResume, superviseSteps, bookkeeping, always},
	{model.RulePrimary, runScheduledSwitchover, ordinary, always},
	{model.RuleRepair, runNodeRequests, ordinary, always},
	{model.RuleHosts, runTurns, bookkeeping, always},
	{model.RuleMembers, manageTopology, ordinary, always},
	{model.RuleRepair, applyTopology, ordinary, always},
	{model.RuleRepair, repairServices, finishing, always},
	{model.RuleMembers, recordCreation, bookkeeping, operation.Freeze | operation.Pause},
	{model.RuleMembers, recordUnreplicated, bookkeeping, always},
	{model.RuleMembers, recordRetiredHosts, bookkeeping, always},
	{model.RuleMembers, manageMembers, ordinary, always},
	{model.RuleMembers, reportUnremovedHosts, bookkeeping, always},
	{model.RuleUpgrade, runRollout, ordinary, always},
	{model.RuleUpgrade, advanceUpdates, evenFrozen, operation.Freeze},
	{model.RuleShutdown, runShutdown, bookkeeping, always},
	{model.RuleHosts, startHostTasks, ordinary, always},
	{model.RuleHosts, restartPoolers, ordinary, always},
	{model.RuleUpkeep, runUpkeep, ordinary, always},
	{model.RuleBackup, runBackups, operation.Backup, always},
	{model.RuleResume, adaptHeldDurability, evenHeld, operation.Freeze | operation.Pause},
	{model.RuleResume, endHeldMaintenance, bookkeeping, operation.Freeze | operation.Pause},
	{model.RuleResume, acknowledgeStops, bookkeeping, always},
	{model.RuleResume, reportFreeze, evenFrozen, operation.Freeze},
	{model.RuleResume, observeDuringPause, bookkeeping, operation.Pause},
	{model.RuleResume, windDownForPause, bookkeeping, operation.Pause},
}
