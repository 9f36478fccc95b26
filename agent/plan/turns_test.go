package plan_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

// asks gives a node a turn that entered its phase ten seconds ago.
func (x *sit) asks(name string, phase model.TurnPhase, request model.TurnRequest) *sit {
	at := t0.Add(-10 * time.Second)
	request.Token, x.s.Format = "token", model.FormatHosts
	turn := model.Turn{TurnRequest: request, Phase: phase, At: at, Since: at, For: model.DefaultTurnTime, Boot: "first"}
	if phase == model.TurnGranted || request.Reboot {
		turn.Granted = at
	}
	x.s.Turns = map[model.NodeID]model.Turn{model.NodeID(name): turn}
	return x.booted(name, "first")
}

func (x *sit) booted(name, boot string) *sit {
	return x.view(name, func(v *model.NodeView) { v.Status.Host = &model.HostStatus{Boot: boot} })
}

func TestTurnChecksThePrimaryBeforeItsSwitchover(t *testing.T) {
	t.Parallel()
	d := calm(3).asks("n1", model.TurnPreparing, model.TurnRequest{})
	if got := acts(plan.Next(d.s, d.v, t0)); !strings.HasPrefix(got, "preflight n1") {
		t.Errorf("got %q", got)
	}
}

func TestTurns(t *testing.T) {
	t.Parallel()
	differs := func(in *instance) { in.Incompatible = "it sorts differently" }
	excludes := func(d *model.Document) { d.Hosts.Exclude = []string{"n2"} }
	command, update := model.TurnRequest{}, model.TurnRequest{Task: model.OpHostUpdate}
	consenting := func() *sit { return calm(3).asks("n1", model.TurnWaiting, model.TurnRequest{AcceptOutage: true}) }
	for _, tt := range []struct {
		name string
		x    *sit
		want model.Transition // zero if the turn waits
	}{
		{"a command ignores exclude", calm(3).document(excludes).asks("n2", model.TurnWaiting, command),
			model.Transition{Kind: model.MoveTurn, Turn: model.TurnPreparing}},
		{"a task obeys it", calm(3).document(excludes).asks("n2", model.TurnWaiting, update),
			model.Transition{Kind: model.MoveEndTurn}},
		{"a reboot needs its policy", calm(3).asks("n2", model.TurnWaiting, model.TurnRequest{Task: model.OpHostReboot}),
			model.Transition{Kind: model.MoveEndTurn}},
		{"the primary can switch over to a matching replica", consenting().instance("n2", differs),
			model.Transition{Kind: model.MoveTurn, Turn: model.TurnPreparing}},
		{"consent does not cover a new collation", consenting().instance("n2", differs).instance("n3", differs),
			model.Transition{}},
		{"a rollout does not come between a command and its reboot",
			calm(3).upgrade().asks("n2", model.TurnPreparing, model.TurnRequest{Reboot: true}),
			model.Transition{Kind: model.MoveTurn, Turn: model.TurnGranted}},
		{"a reboot in mid-command is a failure", calm(3).asks("n2", model.TurnGranted, command).booted("n2", "second"),
			model.Transition{Kind: model.MoveTurn, Turn: model.TurnReturning, Reason: "the host rebooted before its command had finished"}},
	} {
		d, got := plan.Next(tt.x.s, tt.x.v, t0), model.Transition{}
		for _, m := range d.Moves {
			if m.Kind == model.MoveTurn || m.Kind == model.MoveEndTurn {
				got = m
			}
		}
		if got.Kind != tt.want.Kind || got.Turn != tt.want.Turn || tt.want.Reason != "" && got.Reason != tt.want.Reason {
			t.Errorf("%s: got %q, waits %q", tt.name, acts(d), waits(d))
		}
	}
}
