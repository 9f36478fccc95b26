package cluster_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/model"
)

func TestConfirmTermNeedsMajorityAndWritesNoEntry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 5, 3)
		m, l := g.leader()
		for _, nonvoter := range g.members[3:] {
			if _, err := l.AddNonvoter(t.Context(), nonvoter.id, nonvoter.address); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		voters := g.others(m)[:2]
		if err := voters[0].node.ConfirmTerm(t.Context()); !errors.Is(err, model.ErrNotLeader) {
			t.Errorf("on a follower: got %v, want %v", err, model.ErrNotLeader)
		}

		g.network.Cut(m.address, voters[0].address)
		last, began := m.node.Status().LastIndex, time.Now()
		if err := m.node.ConfirmTerm(t.Context()); err != nil {
			t.Errorf("with two of three voters: %v", err)
		}
		if now, waited := m.node.Status().LastIndex, time.Since(began); now != last || waited > 0 {
			t.Errorf("the log grew from %d to %d, and the call took %s", last, now, waited)
		}

		g.network.Cut(m.address, voters[1].address)
		if err := m.node.ConfirmTerm(t.Context()); err == nil {
			t.Error("the leader and two nonvoters passed for a majority")
		}
	})
}
