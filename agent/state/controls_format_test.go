package state_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

func TestNodeSettingsReinitAndScheduledSwitchoverAreValidated(t *testing.T) {
	t.Parallel()
	of := func(kind model.RequestKind, name string) command {
		return ask(kind, func(r *request) { r.Node = name })
	}
	schedule := func(name string, after time.Duration) command {
		return ask(model.RequestScheduleSwitchover, func(r *request) { r.Node, r.At = name, t0.Add(after) })
	}
	settings, noLag := document(2, "1"), document(2, "1")
	settings.NodeSettings = map[string]model.NodeSettings{"n2": {NeverPromote: true}}
	noLag.Database.Failover.ZeroLag = true
	delayed := model.Document{Nodes: 3, NodeSettings: map[string]model.NodeSettings{"n2": {ApplyDelay: 1}}}
	up, mixed, paused := running(t), running(t), running(t)
	mixed.Format, paused.Unmanaged = model.FormatKeys, &model.Hold{}
	pending := apply(t, up, of(model.RequestReinit, "n2"))
	roles, oldRoles := running(t), running(t)
	roles.Primary, roles.Topology = model.Primary{}, &model.Topology{Services: []model.Placement{{Node: "id-n2", Slot: "db"}}}
	oldRoles.Primary, oldRoles.Topology, oldRoles.Format = roles.Primary, roles.Topology, model.FormatControls
	reinitSlot := func(slot string) command {
		return ask(model.RequestReinit, func(r *request) { r.Node, r.Slot = "n2", slot })
	}
	run := transitions(change{Kind: model.TransitionRunSchedule, Node: "id-n2"})
	try(t, []row{
		{"nodeSettings with older agents", mixed, accept(settings), "older agent"},
		{"a zero lag limit with older agents", mixed, accept(noLag), "older agent"},
		{"reinit with old agents", mixed, of(model.RequestReinit, "n2"), "older agent"},
		{"schedule with old agents", mixed, schedule("", 2*time.Hour), "older agent"},
		{"applyDelay for an engine other than PostgreSQL", bootstrapped(t), accept(delayed), "only for PostgreSQL"},
		{"reinit of the primary", up, of(model.RequestReinit, "n1"), "is the primary"},
		{"reinit with roles", roles, reinitSlot("db"), ""},
		{"reinit with roles and old agents", oldRoles, reinitSlot(""), "no primary"},
		{"reinit of a named service with older agents", oldRoles, reinitSlot("db"), "older agent"},
		{"reinit of an unknown service", roles, reinitSlot("sql"), "no role is assigned"},
		{"restart while paused", paused, of(model.RequestRestartNode, "n2"), "paused"},
		{"a restart while a reinit is pending", pending, of(model.RequestRestartNode, "n2"), "is pending"},
		{"cancel a pending reinit", pending, of(model.RequestCancelReinit, "n2"), ""},
		{"cancel a restart while only a reinit is pending", pending, of(model.RequestCancelRestart, "n2"), "no restart"},
		{"a switchover scheduled in the past", up, schedule("n2", time.Minute), "in the past"},
		{"a switchover scheduled to a node with neverPromote", apply(t, up, accept(settings)), schedule("n2", 2*time.Hour), "neverPromote"},
		{"a second scheduled switchover", apply(t, up, schedule("", time.Hour)), schedule("", 2*time.Hour), "already"},
		{"a scheduled switchover runs on time", apply(t, up, schedule("", time.Hour)), run, ""},
		{"a resume with a new primary epoch drops the scheduled switchover", apply(t, apply(t, apply(t, up, schedule("", time.Hour)), of(model.RequestUnmanage, "")),
			of(model.RequestManage, "n1")), run, "no switchover is scheduled"},
		{"a scheduled switchover does not run late", apply(t, up, schedule("", time.Minute)), run, "is scheduled for"},
	})
}

func TestZeroBakeTimeIsAcceptedAlthoughTheDigestIsUnchanged(t *testing.T) {
	t.Parallel()
	s := running(t)
	next := *s.Accepted
	next.Document.Rollout.ZeroBake = true
	if s = apply(t, s, command{Accept: &next}); s.Policy().Bake != 0 || state.ChangesBeyondDigest(s, next) {
		t.Errorf("bake is %s", s.Policy().Bake)
	}
}

func TestLogicalSlotsAreProtectedUnlessDeclined(t *testing.T) {
	t.Parallel()
	s := running(t)
	s.Format = model.FormatSlots
	next := *s.Accepted
	next.Digest, next.Document.Database.ProtectLogicalSlots = "declined", new(false)
	next.Document.Generation++
	s = apply(t, s, command{Accept: &next})
	if s.Accepted.Document.Database.ProtectLogicalSlots != nil || state.ChangesBeyondDigest(s, next) {
		t.Errorf("with older agents: got %+v, want the state that they have", s.Accepted.Document.Database)
	}
	if s.Format = model.FormatSafeDefaults; !s.ProtectsLogicalSlots() {
		t.Error("without the key: slots are not protected")
	}
	if s = apply(t, s, command{Accept: &next}); s.ProtectsLogicalSlots() || state.ChangesBeyondDigest(s, next) {
		t.Error("the same generation did not decline the protection")
	}
}

func TestFirstEventOfACrashLoopIsRetained(t *testing.T) {
	t.Parallel()
	const rounds = 150
	for _, format := range []uint32{model.FormatKeys, model.FormatControls} {
		s := running(t)
		s.Format = format
		fail := func(reason string) {
			s = apply(t, s, steps(step(model.OpStart, "n3")))
			failed := model.Outcome{Step: s.LastStep, Status: model.StatusFailed, Reason: reason}
			s = apply(t, s, command{Outcomes: []model.Outcome{failed}})
		}
		fail("the cause")
		for i := range rounds {
			s = apply(t, s, transitions(change{Kind: model.TransitionBeginSwitchover, Node: "id-n2"},
				change{Kind: model.TransitionAbortSwitchover, Reason: "timeout"},
				change{Kind: model.TransitionEndSwitchover}))
			fail(fmt.Sprintf("[%d] FATAL: invalid record at 0/%X", 900+i, i))
		}
		kept := slices.ContainsFunc(s.Events, func(e model.Event) bool {
			return strings.HasSuffix(e.Text, "the cause")
		})
		last, collapses := s.Events[len(s.Events)-1], format == model.FormatControls
		if kept != collapses || last.Seq != s.LastEvent || (last.Count == rounds-1) != collapses {
			t.Errorf("format %d: cause kept: %t; last of %d events: %+v", format, kept, len(s.Events), last)
		}
	}
}
