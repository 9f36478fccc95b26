package plan_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

// stopping makes the named agents announce their stop, on hosts that stay up.
func (x *sit) stopping(names ...string) *sit {
	for _, name := range names {
		x.member(name, maintenance(15*time.Minute))
		x.view(name, func(v *model.NodeView) { v.Status.Stopping, v.Status.DatabasesStay = true, true })
	}
	return x
}

// suspended commits a suspension, for which the primary has given up its lease.
func (x *sit) suspended() *sit {
	x.s.Primary.Lease, x.s.Suspension = nil, &model.Suspension{Serial: 7}
	return x.view("n1", func(v *model.NodeView) { v.Status.Lease, v.Status.Suspension = nil, 7 })
}

func TestStoppingAgentsWaitUntilThePrimaryCanDoWithoutThem(t *testing.T) {
	t.Parallel()
	synchronous := func() *sit { return byDefault(1, "n2", "n3") }
	alone := func() *sit { return byDefault(0, "n2", "n3").suspended() }
	promoted := func(s *model.State) { s.Primary.Since = t0.Add(-time.Second) }
	unaware := func(v *model.NodeView) { v.Status.Suspension = 0 }
	for _, tt := range []struct {
		name string
		x    *sit
		why  string // why n3 may not exit
	}{
		{"a quorum remains", synchronous().stopping("n3"), ""},
		{"the lease is not suspended yet", synchronous().stopping("n2", "n3"), "has not given up its lease"},
		{"the primary does not know of the suspension", alone().stopping("n2", "n3").view("n1", unaware), "has not given up its lease"},
		{"commits are still synchronous", synchronous().suspended().stopping("n2", "n3"), "still wait for a replica"},
		{"required durability stays", withDurability(model.DurabilityRequired, 0, 1, "n2", "n3").format(model.FormatSuspension).
			suspended().stopping("n2", "n3"), ""},
		{"the primary is ready", alone().stopping("n2", "n3"), ""},
		{"a switchover is in progress", synchronous().stopping("n3").switching(nil), "switchover"},
		{"another replica has yet to follow", alone().stopping("n2", "n3").with(promoted).instance("n2", stopReplicating), "n2 is not replicating"},
		{"a new leader has not polled an agent", synchronous().stopping("n3").view("n2", func(v *model.NodeView) { *v = model.NodeView{} }), "does not know yet"},
	} {
		why := plan.WhyAgentNeeded(model.Report{State: tt.x.s, View: tt.x.v, Time: t0}, "n3")
		acknowledged := slices.ContainsFunc(plan.Next(tt.x.s, tt.x.v, t0).Transitions, func(m model.Transition) bool {
			return m.Kind == model.TransitionAcknowledgeStop && m.Node == "n3"
		})
		if !strings.Contains(why, tt.why) || (why == "") != (tt.why == "") || acknowledged != (tt.why == "") {
			t.Errorf("%s: got %q, acknowledged %t; want %q", tt.name, why, acknowledged, tt.why)
		}
	}
}

func TestSuspensionBeginsAndEnds(t *testing.T) {
	t.Parallel()
	frozen := func(s *model.State) { s.Frozen = &model.Hold{} }
	try(t, []row{
		{"it begins when stops end the quorum", byDefault(1, "n2", "n3").stopping("n2", "n3"), "suspend", "lease"},
		{"it begins with manual failover too", calm(3).format(model.FormatSuspension).stopping("n2", "n3"), "suspend", ""},
		{"it lowers the default durability", byDefault(1, "n2", "n3").suspended().stopping("n2", "n3"), "sync n1 0", "lease"},
		{"it ends when the agents are back", byDefault(0, "n2", "n3").suspended(), "end-suspension", ""},
		{"it ends during a freeze", byDefault(0, "n2", "n3").suspended().with(frozen), "end-suspension", "frozen"},
	})
}
