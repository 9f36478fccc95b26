package search

import (
	"slices"
	"strings"
	"testing"

	"ferryman/agent/state"
	"ferryman/model"
	"ferryman/model/remedy"
)

// TestSearchFindsPlantedBugs plants bugs that stall the cluster, and verifies that each check of a
// stalled cluster detects its bug.
func TestSearchFindsPlantedBugs(t *testing.T) {
	doNothing := func(_ *cluster, cmd *state.Command) { cmd.Transitions, cmd.Steps = nil, nil }
	advise := func(r model.Remedy) func(*cluster, *state.Command) {
		return func(c *cluster, _ *state.Command) { c.waits = []model.Wait{{Code: "frozen", Remedy: r}} }
	}
	waitFor := func(code string) func(*cluster, *state.Command) {
		return func(c *cluster, _ *state.Command) {
			c.waits = []model.Wait{{Rule: model.RuleUpgrade, Code: code}}
		}
	}
	for _, tt := range []struct {
		want   string
		bug    func(*cluster, *state.Command)
		events []event
	}{
		{"an operator is needed without cause", doNothing, publish("2")},
		{"an outage does not escalate", doNothing, hostFailures},
		{"no wait names a remedy", advise(remedy.Other("see `ferryman status`")), commands("freeze")},
		{"names a command that is refused", advise(remedy.Run(model.RequestResume)), commands("freeze")},
		{"wait budget names no remedy", waitFor("budget"), commands("freeze")},
		{"plan shows an action that is refused", waitFor("refused"), commands("freeze")},
		{"the named remedies do not help", advise(remedy.Run(model.RequestPause)), commands("freeze")},
	} {
		requireFailure(t, tt.want, setup{bug: tt.bug}, tt.events)
	}
}

// TestSearchFindsWrongDecisions plants wrong decisions, and verifies that each safety check detects
// its own.
func TestSearchFindsWrongDecisions(t *testing.T) {
	// These replace the planner's command.
	when := func(condition func(*cluster) bool, transition model.Transition) setup {
		return setup{bug: func(c *cluster, cmd *state.Command) {
			if condition(c) {
				cmd.Transitions, cmd.Steps = []model.Transition{transition}, nil
			}
		}}
	}
	failsPart := func(condition func(*cluster) bool, status model.PartStatus) setup {
		return when(func(c *cluster) bool {
			return c.state.Rollout.Part(model.PartDatabase).Status == model.PartOpen && condition(c)
		}, model.Transition{Kind: model.TransitionPart, Part: model.PartDatabase, Status: status})
	}
	otherHostDown := func(c *cluster) bool { return c.hosts[3].off && !c.isUpdated(3) }
	updatedCrashed := func(c *cluster) bool { return c.servers[1].crashed && c.isUpdated(2) }
	newLeader := func(c *cluster) bool { return c.view.Since.Equal(c.now) && c.state.Failover == nil }
	takesOtherReplica := setup{manual: true, bug: func(c *cluster, cmd *state.Command) {
		for i, transition := range cmd.Transitions {
			if transition.Kind == model.TransitionPrimary {
				cmd.Transitions[i].Node, cmd.Transitions, cmd.Steps = names[2+3-number(transition.Node)], cmd.Transitions[:i+1], nil
				return
			}
		}
	}}
	delaysRollback := setup{bug: func(c *cluster, _ *state.Command) { c.waits = append(c.waits, model.Wait{Code: "window"}) }}

	// These hide something from the planner.
	misreads := func(engine string, edit func(*model.Document)) setup {
		s := engines[engine]
		s.mislead = func(known *model.State, _ []model.Outcome) { edit(&known.Accepted.Document) }
		return s
	}
	noWindows := func(d *model.Document) { d.Rollout.Windows = nil }
	misjudges := func(engine string, witness bool) setup {
		s := engines[engine]
		s.mislead = func(known *model.State, _ []model.Outcome) {
			m := known.Members["n3"]
			m.Witness, m.Services = witness, known.Members["n2"].Services
			known.Members["n3"] = m
		}
		return s
	}
	hasty := engines["failback"]
	hasty.bug = when(func(c *cluster) bool { return c.state.Switchover == nil && c.state.Primary.Node == "n2" },
		model.Transition{Kind: model.TransitionBeginSwitchover, Node: "n1", By: "failback"}).bug
	ignoresLosses := engines["reserve"]
	ignoresLosses.mislead = func(_ *model.State, outcomes []model.Outcome) {
		for _, o := range outcomes {
			if o.Result.Major != nil {
				o.Result.Major.Losses = nil
			}
		}
	}

	upgrade, switchover := publish("2"), commands("switchover n2")
	requireFailure(t, "a good rollout is rolled back", failsPart(otherHostDown, model.PartReverting), upgrade, hostFailures[2:])
	requireFailure(t, "a good rollout is halted", failsPart(otherHostDown, model.PartHalted), upgrade, hostFailures[2:])
	requireFailure(t, "a good rollout is halted", failsPart(updatedCrashed, model.PartHalted), upgrade, crashes[1:2])
	requireFailure(t, "despite onFailure: halt", misreads("halt", func(d *model.Document) { d.Rollout.OnFailure = "" }), publish("crash"))
	requireFailure(t, "update begins outside the window", misreads("redis", noWindows), windowCloses, upgrade)
	requireFailure(t, "a rollback waits for the window", delaysRollback, publish("crash"))

	requireFailure(t, "a failover begins without cause", when(newLeader, model.Transition{Kind: model.TransitionBeginFailover}), quorumLosses)
	requireFailure(t, "passes over a better copy", takesOtherReplica, laggingReplicas, commands("failover --primary-is-dead --accept=lost-writes"))
	requireFailure(t, "exceeds maxLagBytes", misreads("redis", func(d *model.Document) { d.Database.Failover.MaxLagBytes++ }),
		laggingPairs, primaryFailure)
	requireFailure(t, "acknowledged writes are lost", ignoresLosses, majorUpgrade, onceReversible(undos[:1]), reserveLags)

	requireFailure(t, "a failback was not asked for", misreads("preferred", func(d *model.Document) { d.Database.Failover.Failback = true }),
		switchover, quietPeriod)
	requireFailure(t, "an operator is needed without cause", misreads("failback", func(d *model.Document) { d.Database.Failover.Failback = false }), switchover)
	requireFailure(t, "failback begins outside the window", misreads("failback", noWindows), switchover, windowCloses)
	requireFailure(t, "failback begins too early", hasty, switchover)

	keepsSlots := engines["cloud"]
	keepsSlots.keepsSlots = true
	requireFailure(t, "a good rollout is halted", keepsSlots, largeTemplate)
	consentsItself := engines["elastic"]
	consentsItself.bug = when(func(c *cluster) bool {
		return c.state.Switchover == nil && c.hosts[2].bare && c.state.Primary.Node == "n1"
	},
		model.Transition{Kind: model.TransitionBeginSwitchover, Node: "n2"}).bug
	consentsItself.mislead = func(known *model.State, _ []model.Outcome) {
		if sw := known.Switchover; sw != nil {
			known.Switchover = new(*sw)
			known.Switchover.Consent = model.ConsentTo(model.CostDifferentPrimary)
		}
	}
	requireFailure(t, "less able to serve its data", consentsItself, lostLibraries[:1])

	requireFailure(t, "an outage does not escalate", misjudges("witness-sync", false), primaryFailure)
	requireFailure(t, "although all replicas confirm", misjudges("witness", false), hostFailures[2:], agentOutages[1:2])
	requireFailure(t, "while a replica is silent", misjudges("redis", true), hostFailures[2:], agentOutages[1:2])
}

func requireFailure(t *testing.T, want string, s setup, events ...[]event) {
	t.Helper()
	s.format = state.Format
	x := explore(s, events)
	if !slices.ContainsFunc(x.failures, func(c *cluster) bool { return strings.Contains(c.failure.kind, want) }) {
		t.Errorf("got failures %v, want %q", x.counts, want)
	}
}
