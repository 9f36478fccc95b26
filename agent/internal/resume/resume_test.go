package resume

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"ferryman"
	"ferryman/agent/internal/observe"
	"ferryman/internal/handback"
)

func TestResumeDetectsThePromotionOfALaggingReplica(t *testing.T) {
	s := ferryman.State{Primary: ferryman.Primary{Node: "n1", Epoch: 1, History: "old"}}
	stopped := observe.Result{Instance: ferryman.Instance{Initialised: true, History: "old", Position: 200}}
	for fork, want := range map[uint64]error{100: ferryman.ErrRefused, 200: nil} {
		promoted := observe.Result{Instance: ferryman.Instance{Writable: true, History: "new", Position: 300, Fork: fork}}
		if err := checkResumable(s, stopped, promoted, false); !errors.Is(err, want) {
			t.Errorf("promoted at %d: got %v, want %v", fork, err, want)
		}
	}
}

func TestResumeDoesNotUndoAManualRecovery(t *testing.T) {
	s := ferryman.State{Primary: ferryman.Primary{Node: "n1", Epoch: 1, History: "h"}}
	primary := observe.Result{Instance: ferryman.Instance{Initialised: true, History: "h", Position: 200}}
	restored := observe.Result{Instance: ferryman.Instance{Initialised: true, RecoveryTarget: "recovery_target_name = 'x'"}}
	for authoritative, want := range map[bool]error{false: ferryman.ErrRefused, true: nil} {
		if err := checkResumable(s, restored, primary, authoritative); !errors.Is(err, want) {
			t.Errorf("authoritative %t: got %v, want %v", authoritative, err, want)
		}
	}
}

func TestAuthoritativeReplicaMustShowWhatItWillKeep(t *testing.T) {
	member := ferryman.Member{ID: "n3", Name: "n3"}
	s := ferryman.State{Members: map[ferryman.NodeID]ferryman.Member{"n3": member}}
	delayed := observe.Result{Member: member,
		Instance: ferryman.Instance{Running: true, Initialised: true, History: "h", Unapplied: true}}
	for force, want := range map[bool]error{false: ferryman.ErrRefused, true: nil} {
		r := ferryman.Request{Node: "n3", Resume: ferryman.Resumption{Authoritative: true, Force: force}}
		if _, err := resolve(s, []observe.Result{delayed}, r); !errors.Is(err, want) {
			t.Errorf("force %t: got %v, want %v", force, err, want)
		}
	}
}

func TestAHandBackCannotBeResumed(t *testing.T) {
	s := ferryman.State{Unmanaged: &ferryman.Hold{}, Frozen: &ferryman.Hold{Reason: handback.FreezeReason}}
	r := ferryman.Request{Resume: ferryman.Resumption{Force: true}}
	if _, err := Prepare(t.Context(), nil, s, r); !errors.Is(err, ferryman.ErrRefused) {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestResumeWaitsBrieflyForAnAgent(t *testing.T) {
	for away, want := range map[time.Duration]error{time.Second: nil, time.Minute: ferryman.ErrUnavailable} {
		synctest.Test(t, func(t *testing.T) {
			back := time.Now().Add(away)
			found := awaitAgents(t.Context(), func() []observe.Result {
				if time.Now().Before(back) {
					return []observe.Result{{Err: ferryman.ErrUnavailable}}
				}
				return []observe.Result{{}}
			})
			if err := found[0].Err; !errors.Is(err, want) {
				t.Errorf("agent unavailable for %s: got %v, want %v", away, err, want)
			}
		})
	}
}
