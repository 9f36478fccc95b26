//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// All keys are rotated, and then all agents are killed at once. The agents must find each other's
// new keys on disk, because there is no leader to ask.
func TestRotatedKeysSurviveAgentCrashes(t *testing.T) {
	t.Parallel()
	c, rec := startRecordedWith(t, smallDemo{}, model.DefaultLeaseTTL.Std(), keepLostHosts, openDemodb)
	before := c.awaitFailoverReady(t)
	if err := c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestKeys, By: "a test"}); err != nil {
		t.Fatal(err)
	}
	after := c.await(t, "key rotation is complete", func(r model.Report) error {
		if r.State.Renewal != nil {
			return fmt.Errorf("the rotation is waiting for %v", r.State.Renewing())
		}
		for id, m := range r.State.Members {
			if len(m.Keys) != 1 || slices.Contains(before.State.Members[id].Keys, m.Keys[0]) {
				return fmt.Errorf("%s has the keys %v", m.Name, m.Keys)
			}
		}
		return nil
	})
	if after.State.Primary.Epoch != before.State.Primary.Epoch || after.View.Term != before.View.Term {
		t.Errorf("epoch %d in term %d, before %d in %d: the key rotation changed the primary or the Raft leader",
			after.State.Primary.Epoch, after.View.Term, before.State.Primary.Epoch, before.View.Term)
	}
	for _, name := range harness.Names(after) {
		c.killAgent(t, name)
	}
	for _, name := range harness.Names(after) {
		c.startHost(t, name)
	}
	c.await(t, "the agents elect a leader again", func(r model.Report) error {
		if r.View.Term <= after.View.Term {
			return errors.New("no leader was elected since")
		}
		return c.idle()(r)
	})
	rec.AwaitWrite(t)
	rec.Stop()
	rec.CheckEpochs(t)
}
