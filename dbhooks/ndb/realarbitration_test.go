package ndb

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

// shareHost moves nodes that have not started to the host of another.
func (c *realCluster) shareHost(with int, ids ...int) {
	c.change(func() {
		for i, p := range c.topology.Services {
			if slices.Contains(ids, p.ID) {
				n := c.nodes[p.ID]
				n.cfg.Address = fmt.Sprint(cluster.HostOf(c.nodes[with].cfg.Address), ":", cluster.PortOf(p.Address)+p.ID)
				c.topology.Services[i].Address = n.cfg.Address
				c.reopen(p.ID)
			}
		}
	})
}

// reopen gives a node a new engine, after a change of its cfg.
func (c *realCluster) reopen(id int) {
	e, err := newEngine(product.NDB, c.nodes[id].cfg)
	must(c.t, err)
	c.nodes[id].Engine = e
}

// table returns an ndbinfo table, which it reads as data node id would.
func (c *realCluster) table(id int, name string) []ndbinfo.Row {
	data := c.nodes[id].Engine.(*dataNode)
	v, err := data.Snapshot()
	must(c.t, err)
	var tables [][]ndbinfo.Row
	c.await(func() (err error) {
		tables, err = data.SelectAll(c.t.Context(), v, name)
		return err
	})
	return tables[0]
}

func TestRealTwoHosts(t *testing.T) {
	c := newEmptyCluster(t)
	c.place(model.StageActive, 49, 1, 2, 3, 4)
	c.shareHost(49, 1, 3)
	c.shareHost(2, 4)
	c.startAll(RoleManagement)
	c.startAll(RoleData)
	c.change(func() { c.topology.Created = true })

	c.step("the heartbeat ring leaves the two hosts from nodes of different groups")
	next := map[int]int{}
	for _, r := range c.table(1, "membership") {
		next[r.Number("node_id")] = r.Number("right_node")
	}
	if got, want := fmt.Sprint(next), fmt.Sprint(map[int]int{3: 1, 1: 2, 2: 4, 4: 3}); got != want {
		t.Errorf("the nodes send their heartbeats to %s, want %s", got, want)
	}

	c.step("the other host stops without the arbitrator's host, and its nodes say why")
	c.kill(49, 1, 3)
	for _, id := range []int{2, 4} {
		<-c.nodes[id].exited
		if in := c.status(id); in.Diverged || !strings.Contains(in.LastError, "2305") {
			t.Errorf("node %d: %+v", id, in)
		}
	}

	c.step("the cluster recovers from its files")
	c.startAll(RoleManagement)
	c.startAll(RoleData)
}

func TestRealReplacedManagementNodeReturns(t *testing.T) {
	c := newRealCluster(t, 49, 50, 1, 2)
	old := c.nodes[49]
	fromCache, err := old.Command(t.Context(), c.releases[0])
	must(t, err)
	c.kill(49)
	c.place(model.StageActive, 49)
	replacement := c.nodes[49]
	c.stop(50)
	c.launch(50)
	c.start(49)
	c.awaitHealthy(50)

	c.step("the old host boots with the old topology, and its management node does not start")
	c.await(func() error {
		if _, err := old.Command(t.Context(), c.releases[0]); !isBlocked(err) {
			return fmt.Errorf("starting the old node: %v; want it blocked", err)
		}
		return nil
	})
	c.nodes[49] = old
	c.run(49, fromCache) // as if the other management node had not answered
	c.nodes[49] = replacement

	c.step("no data node stops while two management nodes have one ID")
	c.await(func() error {
		if !slices.ContainsFunc(c.table(1, "transporters"), func(r ndbinfo.Row) bool {
			return r.Number("remote_node_id") == 49 && r.Number("connection_status") == 0
		}) {
			return errors.New("no data node has connected to the old host")
		}
		return nil
	})
	c.await(func() error {
		err := c.nodes[1].Engine.(dbhooks.Stopper).Stop(t.Context())
		if !isBlocked(err) {
			t.Fatalf("stopping node 1: %v; want it blocked", err)
		} else if strings.Contains(err.Error(), "stop the ndb_mgmd") {
			return nil
		}
		return err
	})

	c.step("the old management node can be stopped")
	must(t, dbhooks.WriteClusterInfo(old.cfg.Dir, dbhooks.ClusterInfo{Topology: &c.topology}))
	c.nodes[49] = old
	c.stop(49)
	c.nodes[49] = replacement

	c.step("the data nodes restart in turn")
	for _, id := range []int{1, 2} {
		c.restart(id)
	}
	c.expectNeeds("", 1, 2)
}

// ip runs iproute2 in the test's own network.
func ip(t *testing.T, command string) {
	t.Helper()
	if out, err := exec.Command("ip", strings.Fields(command)...).CombinedOutput(); err != nil {
		t.Fatalf("ip %s: %v: %s", command, err, out)
	}
}

// lowerLocalRule lets other routing rules precede the one for local addresses.
var lowerLocalRule sync.Once

// newPartitioner returns a function that cuts ("add") or restores ("del") the link between data
// nodes 1 and 2.
func newPartitioner(t *testing.T) func(c *realCluster, verb string) {
	if os.Getenv("FERRYMAN_OWN_NETWORK") == "" {
		t.Skip("needs a network of its own; run it with scripts/lab/test")
	}
	lowerLocalRule.Do(func() {
		ip(t, "rule add pref 100 lookup local")
		ip(t, "rule del pref 0")
	})
	return func(c *realCluster, verb string) {
		a, b := cluster.HostOf(c.nodes[1].cfg.Address), cluster.HostOf(c.nodes[2].cfg.Address)
		ip(t, fmt.Sprintf("rule %s pref 10 from %s to %s blackhole", verb, a, b))
		ip(t, fmt.Sprintf("rule %s pref 10 from %s to %s blackhole", verb, b, a))
	}
}

func TestRealSplitBrain(t *testing.T) {
	partition := newPartitioner(t)
	c := newHandmadeCluster(t, "Arbitration=Disabled\n")

	c.step("a cluster without arbitration is reported before its adoption")
	for _, id := range []int{1, 2, 49} {
		c.awaitStatus(id, func(in model.Instance) bool { return in.Healthy })
	}
	if warnings := c.status(49).Warnings; !strings.Contains(fmt.Sprint(warnings), "arbitration is off") {
		t.Errorf("warnings: %q", warnings)
	}

	c.step("none of its data nodes is stopped")
	c.change(func() { c.topology.Created, c.topology.Adopted = true, true })
	for _, id := range []int{49, 1, 2} {
		c.succeed(id, model.OpConfigure, model.Args{})
	}
	c.expectStopBlocked(1, "not connected to an arbitrator")

	c.step("both sides of a partition keep running")
	clusterLog := func() string {
		text, _ := os.ReadFile(c.nodes[49].cfg.Dir + "/output")
		return string(text)
	}
	before := len(clusterLog())
	partition(c, "add")
	c.await(func() error {
		for _, id := range []int{1, 2} {
			if !strings.Contains(clusterLog()[before:], fmt.Sprintf("Communication to Node %d opened", id)) {
				return fmt.Errorf("node %d has not been excluded by the other", id)
			}
		}
		return nil
	})
	status, err := c.management().Status(t.Context())
	must(t, err)
	for _, n := range status.OfType(mgm.Data) {
		if n.State != mgm.Started {
			t.Fatalf("node %d is %s", n.ID, n.State)
		}
	}

	c.step("when the partition heals, the node that exits reports the data loss")
	partition(c, "del")
	c.await(func() error {
		last := c.status(1).LastError + c.status(2).LastError
		if !strings.Contains(last, "writes that this partition accepted are lost") {
			return fmt.Errorf("the last errors are %q", last)
		}
		return nil
	})
}
