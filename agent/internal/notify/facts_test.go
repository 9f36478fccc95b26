package notify

import (
	"testing"
	"time"

	"ferryman/agent/hooks"
	"ferryman/model"
)

// A hook gets its after_ event once the facts have an epoch and no switchover.
// configs/hooks/pgbouncer resumes the clients only if its node is the primary at that moment.
func TestMajorUpgradeLooksLikeASwitchover(t *testing.T) {
	t.Parallel()
	var (
		writable = model.Instance{Running: true, Version: "15", Writable: true}
		readOnly = model.Instance{Running: true, Version: "15"}
		stopped  = model.Instance{}

		before    = model.Primary{Node: "n1", Slot: "db", Epoch: 3, History: "h"}
		committed = model.Primary{Node: "n1", Slot: "db", Epoch: 4}
		promoted  = model.Primary{Node: "n1", Slot: "db", Epoch: 4, History: "new"}
		returned  = model.Primary{Node: "n3", Slot: "db", Epoch: 4, History: "old"}

		commit   = model.Event{Kind: "major", Code: model.EventMajorCommitted}
		undo     = model.Event{Kind: "major", Code: model.EventMajorUndone}
		failover = model.Event{Kind: "failover"}
	)
	const waits = "no after_ event yet"
	for _, tt := range []struct {
		name    string
		phase   model.MajorPhase
		primary model.Primary
		node    model.NodeID
		in      model.Instance
		events  []model.Event
		want    string
	}{
		{"no event before the primary is fenced", model.MajorConverting, before, "n1", writable, nil, waits},
		{"no event during the conversion", model.MajorConverting, before, "n1", stopped, nil, waits},
		{"no event while the primary is stopped after a failure", model.MajorFailed, before, "n1", stopped, nil, waits},
		{"no event while the old version is read-only after a failure", model.MajorFailed, before, "n1", readOnly, nil, waits},
		{"after_switchover once the old version accepts writes again", model.MajorFailed, before, "n1", writable, nil, "after_switchover primary"},
		{"after_failover if a failover follows the failure", model.MajorFailed, returned, "n3", writable, []model.Event{failover}, "after_failover primary"},
		{"no event while the primary is stopped after the commit", model.MajorFinishing, committed, "n1", stopped, []model.Event{commit}, waits},
		{"no event while the new version is read-only", model.MajorFinishing, committed, "n1", readOnly, []model.Event{commit}, waits},
		{"after_switchover once the new version accepts writes", model.MajorFinishing, promoted, "n1", writable, []model.Event{failover, commit}, "after_switchover primary"},
		{"after_switchover on a replica after the promotion", model.MajorFinishing, promoted, "n2", readOnly, []model.Event{commit}, "after_switchover replica"},
		{"no event before an undo fences the primary", model.MajorUndoing, before, "n1", writable, nil, waits},
		{"no event while the primary is read-only after an abandoned undo", model.MajorFinishing, before, "n1", readOnly, []model.Event{undo}, waits},
		{"after_switchover once writes resume after an abandoned undo", model.MajorFinishing, before, "n1", writable, []model.Event{undo}, "after_switchover primary"},
		{"after_switchover once the reserve accepts writes after an undo", model.MajorUndone, returned, "n3", writable, []model.Event{failover, undo}, "after_switchover primary"},
	} {
		s := model.State{Primary: tt.primary, Events: tt.events,
			Major: &model.MajorUpgrade{Phase: tt.phase, Source: "n1", Epoch: before.Epoch, Fenced: time.Unix(1, 0)}}
		f, ok := serviceFacts(s, tt.node, model.ServiceStatus{
			Slot: "db", Traits: model.Traits{Primaries: 1}, Instance: tt.in,
		})
		got, event := waits, f.Moved
		if f.Epoch == before.Epoch { // to a hook, the switchover was aborted
			event = hooks.AfterSwitchover
		}
		if f.Epoch > 0 && !f.HandsOver {
			got = string(event) + " " + string(f.Role)
		}
		if !ok || got != tt.want {
			t.Errorf("%s: got %s (observed: %t), want %s", tt.name, got, ok, tt.want)
		}
	}
}

func TestOnlyDatabasesThatAMajorUpgradeStopsAreUpdating(t *testing.T) {
	t.Parallel()
	at := time.Unix(1, 0)
	for name, tt := range map[string]struct {
		m     model.MajorUpgrade
		stage model.MajorStage
		want  bool
	}{
		"a prepared node is not updating":               {model.MajorUpgrade{Phase: model.MajorPreparing}, model.StagePrepared, false},
		"a node of a cancelled upgrade is not updating": {model.MajorUpgrade{Phase: model.MajorFailed}, model.StageReverting, false},
		"a node stopped for the conversion is updating": {model.MajorUpgrade{Phase: model.MajorConverting, Fenced: at}, model.StageHalted, true},
		"an upgraded node is not updating":              {model.MajorUpgrade{Phase: model.MajorFinishing, Fenced: at, Committed: at}, model.StageUpgraded, false},
		"the reserve is not updating":                   {model.MajorUpgrade{Phase: model.MajorReversible, Fenced: at, Committed: at, Reserve: "n2"}, model.StageReserve, false},
	} {
		tt.m.Nodes = map[model.NodeID]model.MajorStage{"n2": tt.stage}
		if got := isUpdating(model.State{Primary: model.Primary{Slot: "db"}, Major: &tt.m}, "n2", "db"); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

// Otherwise the former primary would keep its virtual IP.
func TestDemotedClusterHasNoPrimary(t *testing.T) {
	t.Parallel()
	s := model.State{Standby: &model.StandbyState{Epoch: 4}}
	f, ok := serviceFacts(s, "n1", model.ServiceStatus{Traits: model.Traits{Primaries: 1}})
	if !ok || !f.Standby || f.Role != model.RoleReplica {
		t.Errorf("got %+v, %t; want a replica of a standby cluster", f, ok)
	}
}

func TestRestartInPlaceLooksLikeASwitchover(t *testing.T) {
	t.Parallel()
	done := &model.Outcome{Status: model.StatusDone}
	for name, tt := range map[string]struct {
		rule                           model.Rule
		outcome                        *model.Outcome
		writable, handsOver, reopening bool
	}{
		"a rollout stops the primary": {model.RuleUpgrade, nil, true, true, false},
		"repair stops the primary":    {model.RuleRepair, nil, true, false, false},
		"it has started read-only":    {model.RuleUpgrade, done, false, false, true},
		"it accepts writes again":     {model.RuleUpgrade, done, true, false, false},
	} {
		s := model.State{Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 3, History: "h"},
			Steps: []model.Step{{Op: model.OpStop, Node: "n1", Service: "db", Rule: tt.rule, Outcome: tt.outcome}}}
		f, _ := serviceFacts(s, "n1", model.ServiceStatus{Slot: "db", Traits: model.Traits{Primaries: 1},
			Instance: model.Instance{Running: true, Version: "15", Writable: tt.writable}})
		if f.HandsOver != tt.handsOver || f.Reopening != tt.reopening {
			t.Errorf("%s: got %+v", name, f)
		}
	}
}
