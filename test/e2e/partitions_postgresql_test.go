//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// These faults leave the primary's agent reachable, always or most of the time.
func TestPostgreSQLPartialNetworkFaults(t *testing.T) {
	network, cli := newLAN(t), builtCommand(t)
	c := newCluster(t, realPostgreSQL(t), keepLostHosts)
	c.Cluster.Network, c.Cluster.Address = network, network.address(apiServer)+":8000"
	c.serve(t)
	c.Doc.Database.Failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std())
	c.Doc.Database.Durability = model.DurabilityRequired
	c.publish(t)
	c.awaitFailoverReady(t)
	c.put(t, "first") // creates the table
	open := func(addr string) harness.Putter { return harness.OpenPostgres(addr, sandbox.PostgresPassword) }
	writes := lightLoad.Start(t, c.Cluster.Report, "a", harness.Acknowledged, open)
	writes.AwaitFirstWrite(t)
	d := &partitionTest{localCluster: c, lan: network, Recorder: writes}

	// scenario drops the packets that match, and expects an event about data loss only with loses.
	scenario := func(name string, matches []string, loses bool, check func(*testing.T, model.Report)) {
		d.run(t, name, func(t *testing.T) {
			before, hosts := d.begin(t)
			began := time.Now()
			for _, match := range matches {
				d.drop(t, strings.ReplaceAll(match, "PRIMARY", d.address(hosts.primary)))
			}
			check(t, before)
			t.Logf("write gap: %s during a fault of %s, with a lease of %s", d.Gap(began).Round(time.Millisecond),
				time.Since(began).Round(time.Millisecond), before.State.Primary.Lease.Length)
			d.heal(t)
			if loses {
				return
			}
			d.finish(t, before, began, false)
			for _, e := range d.awaitFailoverReady(t).State.Events {
				if strings.Contains(e.Text, "MISSING") {
					t.Errorf("no acknowledged write was lost, but an event says: %s", e.Text)
				}
			}
		})
	}
	const port = "ip daddr PRIMARY tcp dport 7001"
	scenario("the primary's port is closed", []string{port}, false, func(t *testing.T, before model.Report) {
		d.awaitFailover(t, before)
	})
	scenario("only new connections are dropped", []string{port + " tcp flags syn"}, false, func(t *testing.T, before model.Report) {
		d.await(t, "the status reports it", harness.Holds(func(r model.Report) bool { return r.Writes.Code == model.CodeSaturated }))
		d.checkPrimaryStays(t, before, true, nil)
	})
	scenario("every port is closed", []string{"tcp dport 7001"}, false, func(t *testing.T, before model.Report) {
		d.awaitIsolation(t, "too few nodes can connect to the candidate")
	})
	scenario("the primary loses packets", packetLoss("PRIMARY"), false, d.loseLeaseToPacketLoss)

	c.Doc.Database.Durability = model.DurabilityLocal
	c.publish(t)
	c.await(t, "asynchronous replication", func(r model.Report) error {
		if r.State.Primary.SyncReplicas > 0 {
			return errors.New("commits are synchronous")
		}
		return nil
	})
	scenario("an operator replaces the primary", []string{port}, true, func(t *testing.T, before model.Report) {
		d.awaitIsolation(t, "may still be serving")
		args := []string{"failover", "--socket", c.Cluster.Socket(harness.Replicas(before)[0]), "--timeout", "1m"}
		out, err := exec.CommandContext(t.Context(), cli, args...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "add --accept-data-loss: a forced failover kills") {
			t.Fatalf("without consent, got %v, want a refusal that states the loss:\n%s", err, out)
		}
		out, err = exec.CommandContext(t.Context(), cli, append(args, "--accept-data-loss")...).CombinedOutput()
		if t.Logf("%s", out); err != nil {
			t.Fatal(err)
		}
		d.awaitFailover(t, before)
	})
	d.awaitFailoverReady(t)
	d.CheckEpochs(t)
}

// awaitIsolation waits until the planner keeps an isolated primary for the given reason.
func (d *partitionTest) awaitIsolation(t *testing.T, reason string) {
	t.Helper()
	d.await(t, "the primary is reported as isolated", func(r model.Report) error {
		for _, w := range r.Decision.Waits {
			if w.Code == "primary-isolated" && strings.Contains(w.Reason, reason) {
				t.Logf("%s; writes: %+v", w.Reason, r.Writes)
				return nil
			}
		}
		return fmt.Errorf("no wait says %q: %v", reason, r.Decision.Waits)
	})
}

// packetLoss matches 30% of the packets from and to an address.
func packetLoss(address string) []string {
	const some = " numgen random mod 100 lt 30"
	return []string{"ip saddr " + address + some, "ip daddr " + address + some}
}

// loseLeaseToPacketLoss checks that a primary that loses packets and its lease is not elected
// again. Chance may spare the lease, so after four leases the renewals are dropped until a failover
// begins.
func (d *partitionTest) loseLeaseToPacketLoss(t *testing.T, before model.Report) {
	old, address := before.State.Primary, d.address(harness.PrimaryHost(before))
	begun := func(r model.Report) bool { return r.State.Failover != nil || r.State.Primary.Epoch > old.Epoch }
	over := time.Now().Add(4 * old.Lease.Length.Std())
	r := d.await(t, "a failover begins, or four leases pass", harness.Holds(func(r model.Report) bool {
		return begun(r) || time.Now().After(over)
	}))
	if !begun(r) {
		t.Log("the lease has survived the packet loss; dropping its renewals")
		d.drop(t, "ip saddr "+address+" tcp dport 7000")
		d.await(t, "a failover begins", harness.Holds(begun))
		d.heal(t) // the old primary could now answer the survey
		d.drop(t, packetLoss(address)...)
	}
	d.awaitFailover(t, before)
	// Another node also wins if the old primary's answer merely comes late.
	if r = d.await(t, "a report", harness.AnyReport); r.State.Primary.PassedOver != old.Node {
		t.Errorf("the failover did not pass over %s\n%s", harness.PrimaryHost(before), harness.EventLog(r))
	}
}
