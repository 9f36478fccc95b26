//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// primaryOutcome is what becomes of a primary some of whose processes are killed or
// stopped.
type primaryOutcome string

const (
	primaryUnaffected primaryOutcome = "kept"     // it goes on, its database was not even started again
	primaryRestarted  primaryOutcome = "revived"  // its database is started again in its place
	primaryReplaced   primaryOutcome = "replaced" // another one has a later epoch
)

// faultCases are all that one host can suffer at a time, from one fault or two,
// and how it ends where that is certain. Left out is that agent, guard and
// standby are all stopped while the database goes on: see
// docs/decisions/0004-one-primary.md, "Assumptions".
//
// An agent that is gone or stopped renews no lease, so that the guard, or its
// standby, ends the database and another takes over. A database that is stopped
// is one that does not answer for twice a lease. A guard that is gone or stopped
// is succeeded by its standby in time, on a machine that is not too busy. One that
// was killed is started again, unless it was started twice within a minute: that
// case comes first.
var faultCases = []struct {
	faults []fault
	ends   []primaryOutcome
	short  bool // by default, not only in the lab
}{
	{[]fault{killFault(databaseProcess)}, []primaryOutcome{primaryRestarted}, true},
	{[]fault{killFault(agentProcess)}, []primaryOutcome{primaryReplaced}, false},
	{[]fault{stopFault(agentProcess)}, []primaryOutcome{primaryReplaced}, false},
	{[]fault{killFault(guardProcess)}, []primaryOutcome{primaryUnaffected}, true},
	{[]fault{stopFault(guardProcess)}, []primaryOutcome{primaryUnaffected, primaryReplaced}, false},
	{[]fault{stopFault(databaseProcess)}, []primaryOutcome{primaryReplaced}, false},

	{[]fault{killFault(agentProcess), killFault(guardProcess)}, []primaryOutcome{primaryReplaced}, false},
	{[]fault{killFault(agentProcess), stopFault(guardProcess)}, []primaryOutcome{primaryReplaced}, false},
	{[]fault{stopFault(agentProcess), killFault(guardProcess)}, []primaryOutcome{primaryReplaced}, false},
	{[]fault{stopFault(agentProcess), stopFault(guardProcess)}, []primaryOutcome{primaryReplaced}, true},

	{[]fault{killFault(agentProcess), killFault(databaseProcess)}, []primaryOutcome{primaryReplaced}, false},
	{[]fault{killFault(agentProcess), stopFault(databaseProcess)}, []primaryOutcome{primaryReplaced}, true},
	{[]fault{stopFault(agentProcess), killFault(databaseProcess)}, []primaryOutcome{primaryReplaced}, false},
	{[]fault{stopFault(agentProcess), stopFault(databaseProcess)}, []primaryOutcome{primaryReplaced}, false},

	{[]fault{killFault(guardProcess), killFault(databaseProcess)}, []primaryOutcome{primaryRestarted, primaryReplaced}, false},
	{[]fault{killFault(guardProcess), stopFault(databaseProcess)}, []primaryOutcome{primaryReplaced}, false},
	{[]fault{stopFault(guardProcess), killFault(databaseProcess)}, []primaryOutcome{primaryRestarted, primaryReplaced}, true},
	{[]fault{stopFault(guardProcess), stopFault(databaseProcess)}, []primaryOutcome{primaryReplaced}, false},
}

// Every single fault and every pair strikes the primary's host, on one cluster
// that is whole again after each.
func TestSingleAndDoubleProcessFaults(t *testing.T) {
	t.Parallel()
	c, rec := startRecorded(t, keepLostHosts)
	seen, count := map[primaryOutcome]int{}, 0
	for _, in := range faultCases {
		var name []string
		for _, f := range in.faults {
			name = append(name, f.String())
		}
		if !in.short && !harness.Long(t, strings.Join(name, " and ")) {
			continue
		}
		if !t.Run(strings.Join(name, " and "), func(t *testing.T) {
			count++
			how, gap := c.injectAndRecover(t, rec, in.faults)
			seen[how]++
			t.Logf("%s; longest write gap %s", how, gap.Round(time.Millisecond))
			expected := false
			for _, want := range in.ends {
				expected = expected || how == want
			}
			if !expected {
				t.Errorf("the primary was %s, want one of %v", how, in.ends)
			}
		}) {
			return
		}
	}
	t.Logf("%d cases: %v", count, seen)
	verifyWrites(t, rec, c)
	c.checkWrites(t)
}

// injectAndRecover strikes the primary's host, and waits for a primary that takes writes
// and for three healthy nodes after what was stopped goes on.
func (c *localCluster) injectAndRecover(t *testing.T, rec *harness.Recorder, faults []fault) (primaryOutcome, time.Duration) {
	t.Helper()
	c.resetFailoverLimit(t)
	before := c.awaitFailoverReady(t)
	host := harness.PrimaryHost(before)
	was, guard, began := harness.StartID(t, before, host), c.mustGuardPID(t, host), time.Now()
	w := c.inject(t, host, faults...)
	agent, database := false, false
	for _, f := range faults {
		agent, database = agent || f.part == agentProcess, database || f.part == databaseProcess
	}
	// What was lost shows first: writes that go on before that prove nothing.
	how := primaryUnaffected
	c.await(t, "the faults take effect, and a primary takes writes", func(r model.Report) error {
		p := r.State.Primary
		svc, ok := r.View.Nodes[p.Node].Status.Service(p.Slot)
		switch {
		case !ok || !svc.Instance.Writable:
			return errors.New("the primary does not accept writes")
		case p.Epoch > before.State.Primary.Epoch:
			how = primaryReplaced
			return rec.WroteSince(p.Since)
		case agent:
			return errors.New("the primary whose agent is struck is not replaced yet")
		case database && svc.Unit.StartID == was:
			return errors.New("the database is not seen to be gone yet")
		case database:
			how = primaryRestarted
			return rec.WroteSince(svc.Unit.Since)
		}
		if now, err := c.guardPID(host); err != nil || now == guard {
			return fmt.Errorf("the guard is not succeeded by its standby yet (%v)", err)
		}
		return rec.WroteSince(time.Now().Add(-time.Second))
	})
	w.heal(t)
	after := c.awaitFailoverReady(t)
	if how == primaryUnaffected && after.State.Primary.Epoch == before.State.Primary.Epoch && harness.StartID(t, after, host) != was {
		how = primaryRestarted
	}
	if after.State.Primary.Epoch > before.State.Primary.Epoch {
		how = primaryReplaced
	}
	rec.CheckEpochs(t)
	if t.Failed() {
		t.Log(harness.EventLog(after))
	}
	return how, rec.Gap(began)
}

// mustGuardPID is the pid of a host's active guard.
func (c *localCluster) mustGuardPID(t *testing.T, host string) int {
	t.Helper()
	pid, err := c.guardPID(host)
	if err != nil {
		t.Fatal(err)
	}
	return pid
}
