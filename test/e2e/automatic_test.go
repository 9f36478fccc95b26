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

// backOnDisk is for hosts that come back: they are not replaced meanwhile.
const backOnDisk = "cluster: {dead_after: 10m}\n"

// watching is content when all is quiet and the loss of the primary's host would
// be answered: failover is automatic in force under the lease that the document
// says, every write has as many copies as it should, the history that all write
// is committed, and Raft's leader is elsewhere.
func (c *localCluster) watching() func(model.Report) error {
	copies := 0
	if c.Cluster.Engine.Name() == (sandbox.DemoEngine{}).Name() {
		copies = 1
	}
	if c.Doc.Database.Durability == model.DurabilityRequired {
		copies = max(1, c.Doc.Database.SyncReplicas)
	}
	return harness.FailoverArmed(c.quiet(), c.Doc.Database.Failover.LeaseTTL, copies)
}

// guarded is content when, on top of that, no longer lease of before can run any
// more: the answer would come at once.
func (c *localCluster) guarded() func(model.Report) error { return harness.Guarded(c.watching()) }

// watched forms a cluster whose primary is replaced by itself, and has every
// instance written to.
func watched(t *testing.T, configuration string) (*localCluster, *harness.Recorder) {
	t.Helper()
	return watchedOf(t, light{}, model.DefaultLeaseTTL.Std(), configuration, openDemodb)
}

func watchedOf(t *testing.T, eng sandbox.Engine, lease time.Duration, configuration string, open func(addr string) harness.Putter) (*localCluster, *harness.Recorder) {
	t.Helper()
	return watchedFor(t, harness.Acknowledged, eng, lease, configuration, open)
}

// watchedFor counts what is at least that as written.
func watchedFor(t *testing.T, least harness.Outcome, eng sandbox.Engine, lease time.Duration, configuration string, open func(addr string) harness.Putter) (*localCluster, *harness.Recorder) {
	t.Helper()
	c := newCompanyOf(t, eng, configuration)
	c.failover = harness.Automatic(lease)
	c.open(t)
	e := c.recording(t, "a", least, open)
	c.guard(t)
	return c, e
}

func (c *localCluster) guard(t *testing.T) model.Report {
	t.Helper()
	guarded := c.guarded()
	return c.wait(t, "guarded", func(r model.Report) error {
		return errors.Join(c.answer(t, r), guarded(r))
	})
}

// answer says the person's word where the cluster asks for it: on a machine that
// is busy with other things a lease runs out now and then, too.
func (c *localCluster) answer(t *testing.T, r model.Report) error {
	if !asks(r, model.RulePrimary, "flapping") {
		return nil
	}
	c.asked++
	err := c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestFailover, By: "a test"})
	return errors.Join(errors.New("a person was asked"), err)
}

// succeededBy waits for a primary of a later epoch that takes writes, and says
// the person's word where the cluster asks for it.
func (c *localCluster) succeededBy(t *testing.T, e *harness.Recorder, before model.Report) (after model.Report, word bool) {
	t.Helper()
	after = c.wait(t, "another primary", func(r model.Report) error {
		if r.State.Primary.Epoch > before.State.Primary.Epoch {
			return e.AnsweredSince(r.State.Primary.Since)
		}
		err := c.answer(t, r)
		word = word || err != nil
		return errors.Join(errors.New("the primary is still that of before"), err)
	})
	return after, word
}

// asks tells that a rule of the plan waits with this code.
func asks(r model.Report, rule model.Rule, code string) bool {
	return slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool { return w.Rule == rule && w.Code == code })
}
