package hooknotify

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
		{"the fence is about to run", model.MajorConverting, before, "n1", writable, nil, waits},
		{"the conversion", model.MajorConverting, before, "n1", stopped, nil, waits},
		{"a failure", model.MajorFailed, before, "n1", stopped, nil, waits},
		{"the old version has started", model.MajorFailed, before, "n1", readOnly, nil, waits},
		{"and accepts writes", model.MajorFailed, before, "n1", writable, nil, "after_switchover primary"},
		{"a failover follows the failure", model.MajorFailed, returned, "n3", writable, []model.Event{failover}, "after_failover primary"},
		{"the commit", model.MajorFinishing, committed, "n1", stopped, []model.Event{commit}, waits},
		{"the new version has started", model.MajorFinishing, committed, "n1", readOnly, []model.Event{commit}, waits},
		{"and accepts writes", model.MajorFinishing, promoted, "n1", writable, []model.Event{failover, commit}, "after_switchover primary"},
		{"a replica hears of it", model.MajorFinishing, promoted, "n2", readOnly, []model.Event{commit}, "after_switchover replica"},
		{"the fence of an undo is about to run", model.MajorUndoing, before, "n1", writable, nil, waits},
		{"the undo is given up", model.MajorFinishing, before, "n1", readOnly, []model.Event{undo}, waits},
		{"and the primary accepts writes", model.MajorFinishing, before, "n1", writable, []model.Event{undo}, "after_switchover primary"},
		{"the reserve accepts writes", model.MajorUndone, returned, "n3", writable, []model.Event{failover, undo}, "after_switchover primary"},
	} {
		s := model.State{Primary: tt.primary, Events: tt.events,
			Major: &model.MajorUpgrade{Phase: tt.phase, Source: "n1", Epoch: before.Epoch, Fenced: time.Unix(1, 0)}}
		f, ok := serviceFacts(s, tt.node, model.ServiceStatus{
			Service: model.Service{Slot: "db"}, Traits: model.Traits{Primaries: 1}, Instance: tt.in,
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
		"prepared":    {model.MajorUpgrade{Phase: model.MajorPreparing}, model.StagePrepared, false},
		"cancelled":   {model.MajorUpgrade{Phase: model.MajorFailed}, model.StageReverting, false},
		"halted":      {model.MajorUpgrade{Phase: model.MajorConverting, Fenced: at}, model.StageHalted, true},
		"activated":   {model.MajorUpgrade{Phase: model.MajorFinishing, Fenced: at, Committed: at}, model.StageUpgraded, false},
		"the reserve": {model.MajorUpgrade{Phase: model.MajorReversible, Fenced: at, Committed: at, Reserve: "n2"}, model.StageReserve, false},
	} {
		tt.m.Nodes = map[model.NodeID]model.MajorStage{"n2": tt.stage}
		if got := isUpdating(model.State{Primary: model.Primary{Slot: "db"}, Major: &tt.m}, "n2", "db"); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
