package hooknotify

import (
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/hooks"
)

// A hook gets its after_ event once the facts have an epoch and no switchover.
// configs/hooks/pgbouncer resumes the clients only if its node is the primary at that moment.
func TestMajorUpgradeLooksLikeASwitchover(t *testing.T) {
	t.Parallel()
	var (
		writable = ferryman.Instance{Running: true, Version: "15", Writable: true}
		readOnly = ferryman.Instance{Running: true, Version: "15"}
		stopped  = ferryman.Instance{}

		before    = ferryman.Primary{Node: "n1", Slot: "db", Epoch: 3, History: "h"}
		committed = ferryman.Primary{Node: "n1", Slot: "db", Epoch: 4}
		promoted  = ferryman.Primary{Node: "n1", Slot: "db", Epoch: 4, History: "new"}
		returned  = ferryman.Primary{Node: "n3", Slot: "db", Epoch: 4, History: "old"}

		commit   = ferryman.Event{Kind: "major", Code: ferryman.EventMajorCommitted}
		undo     = ferryman.Event{Kind: "major", Code: ferryman.EventMajorUndone}
		failover = ferryman.Event{Kind: "failover"}
	)
	const waits = "no after_ event yet"
	for _, tt := range []struct {
		name    string
		phase   ferryman.MajorPhase
		primary ferryman.Primary
		node    ferryman.NodeID
		in      ferryman.Instance
		events  []ferryman.Event
		want    string
	}{
		{"the fence is about to run", ferryman.MajorConverting, before, "n1", writable, nil, waits},
		{"the conversion", ferryman.MajorConverting, before, "n1", stopped, nil, waits},
		{"a failure", ferryman.MajorFailed, before, "n1", stopped, nil, waits},
		{"the old version has started", ferryman.MajorFailed, before, "n1", readOnly, nil, waits},
		{"and accepts writes", ferryman.MajorFailed, before, "n1", writable, nil, "after_switchover primary"},
		{"a failover follows the failure", ferryman.MajorFailed, returned, "n3", writable, []ferryman.Event{failover}, "after_failover primary"},
		{"the commit", ferryman.MajorFinishing, committed, "n1", stopped, []ferryman.Event{commit}, waits},
		{"the new version has started", ferryman.MajorFinishing, committed, "n1", readOnly, []ferryman.Event{commit}, waits},
		{"and accepts writes", ferryman.MajorFinishing, promoted, "n1", writable, []ferryman.Event{failover, commit}, "after_switchover primary"},
		{"a replica hears of it", ferryman.MajorFinishing, promoted, "n2", readOnly, []ferryman.Event{commit}, "after_switchover replica"},
		{"the fence of an undo is about to run", ferryman.MajorUndoing, before, "n1", writable, nil, waits},
		{"the undo is given up", ferryman.MajorFinishing, before, "n1", readOnly, []ferryman.Event{undo}, waits},
		{"and the primary accepts writes", ferryman.MajorFinishing, before, "n1", writable, []ferryman.Event{undo}, "after_switchover primary"},
		{"the reserve accepts writes", ferryman.MajorUndone, returned, "n3", writable, []ferryman.Event{failover, undo}, "after_switchover primary"},
	} {
		s := ferryman.State{Primary: tt.primary, Events: tt.events,
			Major: &ferryman.MajorUpgrade{Phase: tt.phase, Source: "n1", Epoch: before.Epoch, Fenced: time.Unix(1, 0)}}
		f, ok := serviceFacts(s, tt.node, ferryman.ServiceStatus{
			Service: ferryman.Service{Slot: "db"}, Traits: ferryman.Traits{Primaries: 1}, Instance: tt.in,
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
		m     ferryman.MajorUpgrade
		stage ferryman.MajorStage
		want  bool
	}{
		"prepared":    {ferryman.MajorUpgrade{Phase: ferryman.MajorPreparing}, ferryman.StagePrepared, false},
		"cancelled":   {ferryman.MajorUpgrade{Phase: ferryman.MajorFailed}, ferryman.StageReverting, false},
		"halted":      {ferryman.MajorUpgrade{Phase: ferryman.MajorConverting, Fenced: at}, ferryman.StageHalted, true},
		"activated":   {ferryman.MajorUpgrade{Phase: ferryman.MajorFinishing, Fenced: at, Committed: at}, ferryman.StageUpgraded, false},
		"the reserve": {ferryman.MajorUpgrade{Phase: ferryman.MajorReversible, Fenced: at, Committed: at, Reserve: "n2"}, ferryman.StageReserve, false},
	} {
		tt.m.Nodes = map[ferryman.NodeID]ferryman.MajorStage{"n2": tt.stage}
		if got := isUpdating(ferryman.State{Primary: ferryman.Primary{Slot: "db"}, Major: &tt.m}, "n2", "db"); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
