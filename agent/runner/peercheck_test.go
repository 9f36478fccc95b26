package runner

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/model"
)

// firewall is a dbhooks.PeerProber that fails for the addresses in it.
type firewall []string

func (f *firewall) ProbePeer(_ context.Context, address string) error {
	if slices.Contains(*f, address) {
		return errors.New("timeout")
	}
	return nil
}

func TestPeersAreCheckedRarelyExceptAfterAFailureOrForASwitchover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := model.State{Members: map[model.NodeID]model.Member{}}
		for _, name := range []string{"n1", "n2", "n3"} {
			s.Members[model.NodeID(name)] = model.Member{Services: []model.Service{{Slot: "db", Address: name}}}
		}
		closed := &firewall{}
		checker := peerChecker{prober: closed, own: s.Members["n1"].Services[0]}
		expect := func(after time.Duration, want string) {
			t.Helper()
			time.Sleep(after)
			if got := fmt.Sprint(slices.Sorted(maps.Keys(checker.update(t.Context(), s).Failed))); got != want {
				t.Errorf("got failures for %s, want %s", got, want)
			}
		}
		expect(0, "[]")
		*closed = firewall{"n2", "n3"}
		expect(probeEvery, "[]")
		s.Switchover = &model.Switchover{To: "n2", Began: time.Now()}
		if expect(0, "[n2]"); !checker.last.Switchover.Equal(s.Switchover.Began) {
			t.Error("the check does not name its switchover")
		}
		expect(peerCheckEvery, "[n2 n3]")
		*closed = firewall{"n3"}
		expect(probeEvery, "[n3]")
		delete(s.Members, "n3")
		expect(0, "[]")
	})
}
