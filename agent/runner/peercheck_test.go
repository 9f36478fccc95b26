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

func TestReplicaNoticesThatOnlyItsStreamReachesThePrimary(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := model.State{Primary: model.Primary{Node: "n2"}, Members: map[model.NodeID]model.Member{
			"n2": {Services: []model.Service{{Slot: "db", Address: "n2"}}}}}
		closed, streaming := &firewall{}, true
		checker := peerChecker{prober: closed, own: model.Service{Slot: "db", Address: "n1"},
			streaming: func() bool { return streaming }}
		expect := func(after time.Duration, want string) {
			t.Helper()
			time.Sleep(after)
			if got := checker.update(t.Context(), s).OnlyStream; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		expect(0, "")
		*closed = firewall{"n2"}
		expect(primaryCheckEvery, "")
		expect(probeEvery, "n2")
		expect(0, "n2")
		streaming = false // the primary is down
		expect(probeEvery, "")
		streaming = true
		expect(0, "")
		expect(probeEvery, "")
		expect(probeEvery, "n2")
		*closed = nil
		expect(probeEvery, "")
	})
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

		expectProbes := func(after time.Duration, want ...model.Probe) {
			t.Helper()
			if expect(after, "[n3]"); !slices.Equal(checker.probes, want) {
				t.Errorf("got probes %v, want %v", checker.probes, want)
			}
		}
		failing := func(address string, d time.Duration) model.Probe {
			return model.Probe{Address: address, Error: "timeout", Failing: model.Duration(d)}
		}
		s.Accepted = &model.Accepted{}
		s.Accepted.Document.Database.Durability = model.DurabilityRequired
		expectProbes(probeEvery)
		s.Outage = &model.Writes{}
		expectProbes(probeEvery, model.Probe{Address: "n2"}, failing("n3", 0))
		*closed = firewall{"n2", "n3"}
		expectProbes(0, model.Probe{Address: "n2"}, failing("n3", 0))
		expectProbes(probeEvery, failing("n2", 0), failing("n3", probeEvery))
		s.Outage = nil
		expectProbes(0)

		delete(s.Members, "n3")
		expect(0, "[]")
	})
}
