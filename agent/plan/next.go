// Package plan decides what the cluster does next. Next is a pure function of the replicated
// state, the leader's view and the time, and works in three stages:
//
//  1. Packages internal/facts and internal/steplog derive read-only facts from the input.
//  2. Each rule reads the facts and adds steps, transitions and waits to a proposal.
//  3. Admission takes the proposals in order of priority and turns steps that conflict with an
//     earlier one, or exceed the disruption budget, into waits.
//
// Only a function that takes a *proposal can propose anything, and no such function returns a
// result. docs/planner.md lists the rules and has diagrams of switchover and failover.
package plan

import (
	"time"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
)

// Next returns what to do now. A decision to do nothing always has a Wait that says why.
func Next(s ferryman.State, v ferryman.View, now time.Time) ferryman.Decision {
	switch {
	case s.Cluster == "":
		return only(ferryman.RuleMembers, wait("no-cluster", "", "the cluster has not been created yet"))
	case v.Raft[v.Self] == "":
		return only(ferryman.RuleMembers,
			wait("no-configuration", "", "the Raft leader has not loaded the list of Raft members yet"))
	}
	c := facts.New(s, hideSuperseded(s, v), now)
	a := newAdmission(c)
	for _, r := range rulesFor(c) {
		var p proposal
		r.propose(c, &p)
		a.admit(r.name, p)
	}
	d := a.decision
	if len(d.Steps)+len(d.Moves)+len(d.Cancel)+len(d.Waits) == 0 {
		return only(ferryman.RuleUpgrade, wait("idle", "", "nothing to do"))
	}
	return recloneSuperseded(c, d)
}

// only returns a decision that consists of one wait.
func only(name ferryman.Rule, w *ferryman.Wait) ferryman.Decision {
	w.Rule = name
	return ferryman.Decision{Waits: []ferryman.Wait{*w}}
}

// A rule proposes what one concern needs. Its name is recorded in its steps and waits; several
// rules can share a name.
type rule struct {
	name    ferryman.Rule
	propose func(*facts.Cluster, *proposal)
}

// The rules in each mode of the cluster, highest priority first.
var (
	normalRules = []rule{
		{ferryman.RuleResume, expireHolds},
		{ferryman.RuleRestore, runRestore},
		{ferryman.RuleStandby, runStandby},
		{ferryman.RulePrimary, claimPrimary},
		{ferryman.RulePrimary, managePrimary},
		{ferryman.RuleResume, superviseSteps},
		{ferryman.RulePrimary, runScheduledSwitchover},
		{ferryman.RuleRepair, runNodeRequests},
		{ferryman.RuleMembers, manageTopology},
		{ferryman.RuleRepair, applyTopology},
		{ferryman.RuleRepair, repairServices},
		{ferryman.RuleMembers, manageMembers},
		{ferryman.RuleUpgrade, runRolloutUnlessSwitchingSites},
		{ferryman.RuleUpkeep, runUpkeep},
		{ferryman.RuleBackup, runBackups},
	}
	frozenRules = []rule{
		{ferryman.RuleResume, expireHolds},
		{ferryman.RuleRestore, runRestore},
		{ferryman.RulePrimary, claimPrimary},
		{ferryman.RulePrimary, keepFrozenPrimary},
		{ferryman.RulePrimary, reportLossWhileFrozen},
		// A switchover or failover runs to its end, and may need databases started.
		{ferryman.RulePrimary, duringRoleChange(managePrimary)},
		{ferryman.RuleRepair, duringRoleChange(repairServices)},
		{ferryman.RuleResume, superviseSteps},
		{ferryman.RuleMembers, recordCreation},
		{ferryman.RuleUpgrade, advanceUpdates},
		{ferryman.RuleBackup, runBackups},
		{ferryman.RuleResume, reportFreeze},
	}
	pausedRules = []rule{
		{ferryman.RuleResume, expireHolds},
		{ferryman.RuleResume, superviseSteps},
		{ferryman.RuleMembers, recordCreation},
		{ferryman.RuleResume, observeDuringPause},
		{ferryman.RuleResume, windDownForPause},
	}
)

func rulesFor(c *facts.Cluster) []rule {
	switch {
	case c.State.Unmanaged != nil:
		return pausedRules
	case c.State.Frozen != nil:
		return frozenRules
	case isDemoting(c):
		return demotionRules
	}
	return normalRules
}

// duringRoleChange restricts a rule to the time of a switchover or failover.
func duringRoleChange(propose func(*facts.Cluster, *proposal)) func(*facts.Cluster, *proposal) {
	return func(c *facts.Cluster, p *proposal) {
		if c.RoleChange() != "" {
			propose(c, p)
		}
	}
}
