//go:build e2e

package dashboard

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/rpc"
	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

func (c *cluster) kill(hosts ...string) {
	for _, host := range hosts {
		must(c.t, c.Processes().Kill(c.t.Context(), host))
	}
}

// boot starts killed hosts, and waits until the cluster is healthy.
func (c *cluster) boot(hosts ...string) {
	for _, host := range hosts {
		dir := filepath.Join(c.Dir, "hosts", host)
		address, err := os.ReadFile(filepath.Join(dir, "address"))
		must(c.t, err)
		command, err := c.Command(dir, string(address))
		must(c.t, err)
		must(c.t, c.Processes().Start(host, command))
	}
	c.settle(c.doc.Database.Version)
}

// awaitWrites waits until a node other than the given one accepts writes.
func (c *cluster) awaitWrites(notOn string) {
	pageWait.ForReport(c.t, "writes are available", c.Report, harness.Holds(func(r model.Report) bool {
		w := assess.Writes(r)
		return w.Status == model.WritesAvailable && w.On != notOn
	}))
}

// awaitDowntime waits until the history has between least and most downtime since began.
func (b *browser) awaitDowntime(began time.Time, least, most time.Duration) {
	b.t.Helper()
	pageWait.Until(b.t, "the outage is in the history", func() error {
		outages := eval[[]model.Outage](b, `fetch("../api/v1/clusters/demo/history").then((r) => r.json()).then((h) => h.outages)`)
		var total time.Duration
		for _, o := range outages {
			if o.Status == model.WritesUnavailable && o.To.After(began) {
				total += o.To.Sub(o.From)
			}
		}
		if total < least || total > most {
			return fmt.Errorf("got %s, want %s to %s, in %+v", total, least, most, outages)
		}
		b.t.Logf("write downtime %s, in %+v", total, outages)
		return nil
	})
}

func TestRealClusterIncidents(t *testing.T) {
	const lease = 4 * time.Second // too short for Raft's default timings
	b := newBrowser(t)
	c := startCluster(t, b, harness.BuildAgent(t, agentVersion), func(c *cluster) {
		c.doc.Database.Failover.LeaseTTL = model.Duration(lease)
		dropIns := filepath.Join(c.Dir, sandbox.DropInDir)
		must(t, os.MkdirAll(dropIns, 0o700))
		must(t, os.WriteFile(filepath.Join(dropIns, "keep.yaml"), []byte("cluster: {dead_after: 1h}\n"), 0o600))
	})
	version := c.doc.Database.Version
	awaitOK := func() { b.await(`.cluster[data-health="ok"] #healthy`, "3 of 3") }
	roles := func() (primary string, replicas []string) {
		r := c.settle(version)
		awaitOK()
		return harness.PrimaryHost(r), harness.Replicas(r)
	}

	t.Log("a host is replaced")
	_, replicas := roles()
	b.awaitDowntime(time.Time{}, 0, 0) // the bootstrap is none
	must(t, c.Request(t.Context(), model.Request{Kind: model.RequestLeave, Node: replicas[0], By: "a test"}))
	b.awaitTrue(fmt.Sprintf(`!$('.box[data-node=%q]')`, replicas[0]))

	t.Log("a switchover")
	_, replicas = roles()
	must(t, c.Request(t.Context(), model.Request{Kind: model.RequestSwitchover, Node: replicas[0], By: "a test"}))
	b.await("#timeline", "Switchover", "Completed", "write downtime")

	t.Log("the agents restart")
	roles()
	healths := b.watch(".heading .pill, #problems")
	c.doc.Agent.RestartGeneration++
	must(t, c.Publish(&c.doc))
	primary, replicas := roles()
	if assertLacks(t, healths(), "Critical", "Warning", "Stale"); !strings.Contains(healths(), "In progress") {
		t.Errorf("the page said only %q", healths())
	}

	t.Log("a replica's agent is stopped, and then a replica is killed")
	agent, err := rpc.DialControl(c.Socket(replicas[0]))
	must(t, err)
	defer agent.Close()
	must(t, agent.Stop(t.Context(), rpc.StopRequest{}))
	b.await("#problems", replicas[0]+": in maintenance until", "start its agent")
	b.screenshot("live-maintenance", 0)
	c.kill(replicas[0])
	c.boot(replicas[0])
	c.kill(replicas[1])
	b.await("#problems", replicas[1]+": unreachable", "check its host")
	assertLacks(t, b.texts("#problems")[0], "dial tcp")
	b.screenshot("live-unreachable", 0)

	t.Log("the other replica is killed too")
	began := time.Now()
	c.kill(replicas[0])
	b.await("#problems", primary+" has had no Raft leader", "it accepts no writes", "primary (fenced)")
	b.await(`.cluster[data-health="critical"]`)
	assertLacks(t, b.texts("#problems")[0], "backups")
	b.screenshot("live-no-quorum", 0)
	down := time.Since(began)
	c.boot(replicas...)
	b.awaitDowntime(began, down-lease, time.Since(began)+time.Second)

	t.Log("the primary fails while the api-server is stopped")
	primary, _ = roles()
	c.stopServer()
	began = time.Now()
	c.kill(primary)
	c.awaitWrites(primary)
	down = time.Since(began)
	c.startServer()
	b.awaitDowntime(began, lease/2, down+2*time.Second)
	b.await("#timeline", "Failover from "+primary, "write downtime")
	c.boot(primary)

	t.Log("all hosts fail while the api-server is stopped")
	primary, replicas = roles()
	c.stopServer()
	b.await("#connection", "Disconnected")
	began = time.Now()
	c.kill(append(replicas, primary)...)
	writes := b.watch("#writes")
	c.startServer()
	b.await("#connection", "Live")
	b.await(`.cluster[data-health="stale"] #problems`, "stopped reporting")
	b.awaitTrue(`Date.now() > arguments[0]`, began.Add(10*time.Second).UnixMilli())
	assertLacks(t, writes(), "Available")
	down = time.Since(began)
	c.boot(append(replicas, primary)...)
	b.awaitDowntime(began, down-time.Second, time.Since(began)+2*time.Second)
	roles()
	b.screenshot("live-outages", 0)
	b.resize(360, 800)
	b.screenshot("live-outages-phone", 0)
}
