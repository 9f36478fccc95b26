package plan_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

// A failover to a superseded node is refused, so the wait must name a remedy that is accepted.
func TestPrimaryIsLostBeforeItsDataWereCloned(t *testing.T) {
	t.Parallel()
	superseding := func(x *sit, nodes ...model.NodeID) *sit { x.s.Superseded = nodes; return x }
	lost := func(x *sit) *sit { return x.silent("n1", time.Minute).lead("n2") }
	const failover, restore, resume = "--primary-is-dead", "`ferryman restore`", "--authoritative NODE --force`"
	const delay = "wait until this has lasted"
	for name, tt := range map[string]struct {
		x    *sit
		want []string
	}{
		"with backups":          {superseding(lost(backedUp(nil)), "n2", "n3"), []string{restore, resume}},
		"without backups":       {superseding(lost(calm(3)), "n2", "n3"), []string{resume}},
		"during a failover":     {superseding(safe(3), "n2", "n3").says("n2", "h", 70).says("n3", "h", 70), []string{resume, delay}},
		"a new node is empty":   {superseding(empty(lost(calm(3)), "n2"), "n3"), []string{resume}},
		"one node has the data": {superseding(lost(backedUp(nil)), "n3"), []string{failover}},
	} {
		var got string
		for _, w := range plan.Next(tt.x.s, tt.x.v, t0).Waits {
			if w.Code == "primary-lost" || w.Code == "failover-candidate" {
				got += w.Reason
			}
		}
		for _, remedy := range []string{failover, restore, resume, delay} {
			if want := strings.Contains(strings.Join(tt.want, " "), remedy); strings.Contains(got, remedy) != want {
				t.Errorf("%s: got %q, want the remedies %q", name, got, tt.want)
			}
		}
	}
}
