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

func TestResumeWithAReserve(t *testing.T) {
	n1, n3 := ferryman.Member{ID: "n1", Name: "n1"}, ferryman.Member{ID: "n3", Name: "n3"}
	s := ferryman.State{
		Members: map[ferryman.NodeID]ferryman.Member{"n1": n1, "n3": n3},
		Primary: ferryman.Primary{Node: "n1", Epoch: 2, History: "new"},
		Major:   &ferryman.MajorUpgrade{Phase: ferryman.MajorReversible, Committed: time.Now(), Reserve: "n3"},
	}
	primary := observe.Result{Member: n1, Instance: ferryman.Instance{Writable: true, History: "new", Epoch: 2, Position: 100}}
	following := ferryman.Instance{Running: true, Initialised: true, History: "old", Position: 900, Reserve: &ferryman.ReserveStatus{}}
	for name, tt := range map[string]struct {
		reserve observe.Result
		request ferryman.Request
		want    error
	}{
		"with more WAL":  {reserve: observe.Result{Instance: following}},
		"unreachable":    {reserve: observe.Result{Err: ferryman.ErrUnavailable}},
		"opened by hand": {reserve: observe.Result{Instance: ferryman.Instance{Writable: true}}, want: ferryman.ErrRefused},
		"authoritative": {observe.Result{Instance: following},
			ferryman.Request{Node: "n3", Resume: ferryman.Resumption{Authoritative: true}}, ferryman.ErrRefused},
	} {
		tt.reserve.Member = n3
		if got, err := resolve(s, []observe.Result{primary, tt.reserve}, tt.request); !errors.Is(err, tt.want) || err == nil && got.Node != "" {
			t.Errorf("%s: got a new primary %q and error %v, want none and %v", name, got.Node, err, tt.want)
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
