package e2e

import (
	"errors"
	"slices"
	"testing"
	"time"

	"ferryman/internal/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// keepLostHosts is for hosts that come back: they are not replaced meanwhile.
const keepLostHosts = "cluster: {dead_after: 10m}\n"

// failoverArmed is content when all is quiet and the loss of the primary's host would
// be answered: failover is automatic in force under the lease that the document
// says, every write has as many copies as it should, the history that all write
// is committed, and Raft's leader is elsewhere.
func (c *localCluster) failoverArmed() harness.Condition {
	copies := 0
	if c.Cluster.Engine.Name() == (sandbox.DemoEngine{}).Name() {
		copies = 1
	}
	if c.Doc.Database.Durability == model.DurabilityRequired {
		copies = max(1, c.Doc.Database.SyncReplicas)
	}
	return harness.FailoverArmed(c.idle(), c.Doc.Database.Failover.LeaseTTL, copies)
}

// failoverReady is content when, on top of that, no longer lease of before can run any
// more: the answer would come at once.
func (c *localCluster) failoverReady() harness.Condition {
	return harness.FailoverReady(c.failoverArmed())
}

// startRecorded forms a cluster whose primary is replaced by itself, and has every
// instance written to.
func startRecorded(t *testing.T, configuration string) (*localCluster, *harness.Recorder) {
	t.Helper()
	return startRecordedWith(t, smallDemo{}, model.DefaultLeaseTTL.Std(), configuration, openDemodb)
}

func startRecordedWith(t *testing.T, eng sandbox.Engine, lease time.Duration, configuration string, open func(addr string) harness.Putter) (*localCluster, *harness.Recorder) {
	t.Helper()
	return startRecordedAtLeast(t, harness.Acknowledged, eng, lease, configuration, open)
}

// startRecordedAtLeast counts what is at least that as written.
func startRecordedAtLeast(t *testing.T, least harness.Outcome, eng sandbox.Engine, lease time.Duration, configuration string, open func(addr string) harness.Putter) (*localCluster, *harness.Recorder) {
	t.Helper()
	c := newCluster(t, eng, configuration)
	c.failover = harness.AutomaticFailover(lease)
	c.bootstrap(t)
	rec := c.startRecorder(t, "a", least, open)
	c.awaitFailoverReady(t)
	return c, rec
}

func (c *localCluster) awaitFailoverReady(t *testing.T) model.Report {
	t.Helper()
	guarded := c.failoverReady()
	return c.await(t, "guarded", func(r model.Report) error {
		return errors.Join(c.confirmFailover(t, r), guarded(r))
	})
}

// confirmFailover says the person's word where the cluster asks for it: on a machine that
// is busy with other things a lease runs out now and then, too.
func (c *localCluster) confirmFailover(t *testing.T, r model.Report) error {
	if !hasWait(r, model.RulePrimary, "flapping") {
		return nil
	}
	c.confirmations++
	err := c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestFailover, By: "a test"})
	return errors.Join(errors.New("a person was asked"), err)
}

// awaitNewPrimary waits for a primary of a later epoch that takes writes, and says
// the person's word where the cluster asks for it.
func (c *localCluster) awaitNewPrimary(t *testing.T, rec *harness.Recorder, before model.Report) (after model.Report, confirmed bool) {
	t.Helper()
	after = c.await(t, "another primary", func(r model.Report) error {
		if r.State.Primary.Epoch > before.State.Primary.Epoch {
			return rec.WroteSince(r.State.Primary.Since)
		}
		err := c.confirmFailover(t, r)
		confirmed = confirmed || err != nil
		return errors.Join(errors.New("the primary is still that of before"), err)
	})
	return after, confirmed
}

// hasWait tells that a rule of the plan waits with this code.
func hasWait(r model.Report, rule model.Rule, code string) bool {
	return slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool { return w.Rule == rule && w.Code == code })
}
