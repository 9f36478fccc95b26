package cluster_test

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestFollowersApplyAProposalWithoutAnotherEntry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, 3)
		_, l := g.leader()
		synctest.Wait()
		began := time.Now()
		index := g.propose(l, "a")
		for _, m := range g.members {
			if err := m.node.WaitApplied(t.Context(), index); err != nil {
				t.Fatal(err)
			}
			if last, waited := m.node.Status().LastIndex, time.Since(began); last != index || waited > 0 {
				t.Errorf("%s applied entry %d after %s, and its log ends at %d", m.id, index, waited, last)
			}
		}
	})
}
