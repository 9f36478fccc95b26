//go:build e2e

package e2e

import (
	"testing"

	"ferryman"
	"ferryman/test/internal/harness"
)

func TestMajorUpgrade(t *testing.T) {
	c := newUpgrading(t, "", func(d *ferryman.Document) {
		d.Database.Durability, d.Rollout.MajorUpgrade.NoReserve = ferryman.DurabilityRequired, true
	})
	r := c.upgrade(t)
	c.checkRows(t)
	t.Log(harness.EventLog(r))
	for _, st := range r.State.Ledger {
		if st.Outcome != nil && !st.Since.Before(r.State.Major.Began) {
			t.Log(st.Since.Format("05.000"), st.Op, harness.NameOf(r, st.Node), st.Outcome.Status, st.Outcome.Ended.Sub(st.Since))
		}
	}
}
