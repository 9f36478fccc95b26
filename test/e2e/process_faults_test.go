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

// primaryOutcome is the effect on the primary of killing or stopping processes on its host.
type primaryOutcome string

const (
	primaryUnaffected primaryOutcome = "unaffected" // the database keeps running
	primaryRestarted  primaryOutcome = "restarted"  // the database is restarted in place
	primaryReplaced   primaryOutcome = "replaced"   // another node is promoted
)

// faultCases lists every single and double fault on one host, with its possible outcomes. It omits
// stopping the agent and both guards while the database keeps running; see
// docs/decisions/0004-one-primary.md, "Assumptions".
//
// A dead or stopped agent renews no lease, so a guard fences the database and the cluster fails
// over. A stopped database is replaced after two leases. A dead or stopped guard is replaced by its
// standby, unless the machine is too busy. A killed database is restarted unless it was started
// twice within a minute, so that case comes first.
var faultCases = []struct {
	faults []fault
	ends   []primaryOutcome
	short  bool // also runs without FERRYMAN_LONG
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

// Each fault and each pair of faults hits the primary's host. The cluster must recover every time.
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

// injectAndRecover applies faults to the primary's host, waits for a writable primary, undoes the
// faults, and waits for three healthy nodes.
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
	// Wait for the fault to take effect first, because earlier writes prove nothing.
	how := primaryUnaffected
	c.await(t, "the faults take effect, and a primary accepts writes", func(r model.Report) error {
		p := r.State.Primary
		svc, ok := r.View.Nodes[p.Node].Status.Service(p.Slot)
		switch {
		case !ok || !svc.Instance.Writable:
			return errors.New("the primary does not accept writes")
		case p.Epoch > before.State.Primary.Epoch:
			how = primaryReplaced
			return rec.WroteSince(p.Since)
		case agent:
			return errors.New("the primary without an agent has not been replaced yet")
		case database && svc.Unit.StartID == was:
			return errors.New("the old database process is still reported")
		case database:
			how = primaryRestarted
			return rec.WroteSince(svc.Unit.Since)
		}
		if now, err := c.guardPID(host); err != nil || now == guard {
			return fmt.Errorf("the standby guard has not taken over yet (%v)", err)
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

// mustGuardPID returns the PID of a host's active guard.
func (c *localCluster) mustGuardPID(t *testing.T, host string) int {
	t.Helper()
	pid, err := c.guardPID(host)
	if err != nil {
		t.Fatal(err)
	}
	return pid
}
