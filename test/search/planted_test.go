package search

import (
	"slices"
	"strings"
	"testing"

	"ferryman/agent/state"
	"ferryman/model"
)

// TestSearchFindsPlantedBugs shows that each check of a stall can fail.
func TestSearchFindsPlantedBugs(t *testing.T) {
	doNothing := func(_ *cluster, cmd *state.Command) { cmd.Moves, cmd.Steps = nil, nil }
	advise := func(text string) func(*cluster, *state.Command) {
		return func(c *cluster, _ *state.Command) { c.waits = []model.Wait{{Code: "frozen", Reason: text}} }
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
		{"no wait names a remedy", advise("see `ferryman status`"), commands("freeze")},
		{"names a command that is refused", advise("run `ferryman rollout resume`"), commands("freeze")},
		{"wait budget names no remedy", waitFor("budget"), commands("freeze")},
		{"plan shows an action that is refused", waitFor("refused"), commands("freeze")},
		{"the named remedies do not help", advise("run `ferryman rollout pause`"), commands("freeze")},
	} {
		x := explore(setup{format: state.Format, bug: tt.bug}, [][]event{tt.events})
		if !slices.ContainsFunc(x.failures, func(c *cluster) bool { return strings.Contains(c.failure.kind, tt.want) }) {
			t.Errorf("got failures %v, want %q", x.counts, tt.want)
		}
	}
}
