package fencing

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/internal/nodestatus"
	"ferryman/model"
)

func TestResumeDetectsThePromotionOfALaggingReplica(t *testing.T) {
	s := model.State{Primary: model.Primary{Node: "n1", Epoch: 1, History: "old"}}
	stopped := nodestatus.Observation{Initialised: true, History: "old", Position: 200}
	for fork, want := range map[uint64]error{100: model.ErrRefused, 200: nil} {
		promoted := nodestatus.Observation{Writable: true, History: "new", Position: 300, Fork: fork}
		if err := checkResumable(s, stopped, promoted, false); !errors.Is(err, want) {
			t.Errorf("promoted at %d: got %v, want %v", fork, err, want)
		}
	}
}

func TestResumeDoesNotUndoAManualRecovery(t *testing.T) {
	s := model.State{Primary: model.Primary{Node: "n1", Epoch: 1, History: "h"}}
	primary := nodestatus.Observation{Initialised: true, History: "h", Position: 200}
	restored := nodestatus.Observation{Initialised: true, RecoveryTarget: "recovery_target_name = 'x'"}
	for authoritative, want := range map[bool]error{false: model.ErrRefused, true: nil} {
		if err := checkResumable(s, restored, primary, authoritative); !errors.Is(err, want) {
			t.Errorf("authoritative %t: got %v, want %v", authoritative, err, want)
		}
	}
}

func TestAuthoritativeReplicaWithUnappliedWALNeedsForce(t *testing.T) {
	member := model.Member{ID: "n3", Name: "n3"}
	s := model.State{Members: map[model.NodeID]model.Member{"n3": member}}
	delayed := nodestatus.Observation{Member: member,
		Running: true, Initialised: true, History: "h", Unapplied: true}
	for force, want := range map[bool]error{false: model.ErrRefused, true: nil} {
		r := model.Request{Node: "n3", Resume: model.Resumption{Authoritative: true, Force: force}}
		if _, err := resolve(s, []nodestatus.Observation{delayed}, r); !errors.Is(err, want) {
			t.Errorf("force %t: got %v, want %v", force, err, want)
		}
	}
}

func TestResumeIgnoresMajorUpgradeReserveUnlessWritable(t *testing.T) {
	n1, n3 := model.Member{ID: "n1", Name: "n1"}, model.Member{ID: "n3", Name: "n3"}
	s := model.State{
		Members: map[model.NodeID]model.Member{"n1": n1, "n3": n3},
		Primary: model.Primary{Node: "n1", Epoch: 2, History: "new"},
		Major:   &model.MajorUpgrade{Phase: model.MajorReversible, Committed: time.Now(), Reserve: "n3"},
	}
	primary := nodestatus.Observation{Member: n1, Writable: true, History: "new", Epoch: 2, Position: 100}
	following := model.Instance{Running: true, Initialised: true, History: "old", Position: 900, Reserve: &model.ReserveStatus{}}
	for name, tt := range map[string]struct {
		reserve nodestatus.Observation
		request model.Request
		want    error
	}{
		"a reserve with more WAL is ignored":            {reserve: nodestatus.Observation{Instance: following}},
		"an unreachable reserve is ignored":             {reserve: nodestatus.Observation{Err: model.ErrUnavailable}},
		"a manually promoted reserve blocks the resume": {reserve: nodestatus.Observation{Instance: model.Instance{Writable: true}}, want: model.ErrRefused},
		"the reserve cannot be declared authoritative": {nodestatus.Observation{Instance: following},
			model.Request{Node: "n3", Resume: model.Resumption{Authoritative: true}}, model.ErrRefused},
	} {
		tt.reserve.Member = n3
		if got, err := resolve(s, []nodestatus.Observation{primary, tt.reserve}, tt.request); !errors.Is(err, tt.want) || err == nil && got.Node != "" {
			t.Errorf("%s: got a new primary %q and error %v, want none and %v", name, got.Node, err, tt.want)
		}
	}
}

func TestResumeWaitsBrieflyForAnAgent(t *testing.T) {
	for away, want := range map[time.Duration]error{time.Second: nil, time.Minute: model.ErrUnavailable} {
		synctest.Test(t, func(t *testing.T) {
			back := time.Now().Add(away)
			found := awaitAgents(t.Context(), func() []nodestatus.Observation {
				if time.Now().Before(back) {
					return []nodestatus.Observation{{Err: model.ErrUnavailable}}
				}
				return []nodestatus.Observation{{}}
			})
			if err := found[0].Err; !errors.Is(err, want) {
				t.Errorf("agent unavailable for %s: got %v, want %v", away, err, want)
			}
		})
	}
}
