package ndb

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgm/fake"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// fakeCluster is one service of a cluster with two node groups and two SQL nodes, whose management
// node is a fake.
type fakeCluster struct {
	*local.Service
	t        *testing.T
	engine   dbhooks.Engine
	server   *fake.Server
	topology model.Topology
	id       int
	running  bool
	tables   map[string]string // ndbinfo, as ndbinfo_select_all prints it
}

func newFakeCluster(t *testing.T, p product.Product, id int) *fakeCluster {
	nodes := fake.Cluster(4, 2)
	for _, id := range []int{57, 58} {
		nodes = append(nodes, mgm.Node{ID: id, Type: mgm.API, State: mgm.Connected, Address: "127.0.0.1"})
	}
	c := &fakeCluster{
		t: t, id: id, running: true, server: fake.New(t, nodes...),
		topology: model.Topology{Generation: 1, Roles: p.Roles(), Replicas: 2, Created: true},
		tables: map[string]string{
			"membership": "node_id\tleft_node\tright_node\tpresident\tarbitrator\tarb_connected\n" +
				"1\t4\t2\t1\t49\t1\n2\t1\t3\t1\t49\t1\n3\t2\t4\t1\t49\t1\n4\t3\t1\t1\t49\t1\n",
			"table_fragments": "node_id\ttable_id\tno_of_replicas\tnum_alive_replicas\tnum_dead_replicas\n" +
				"1\t2\t2\t2\t0\n1\t20\t2\t2\t0\n",
			"operations":   "node_id\ttableid\top\n1\t2\t5\n1\t14\t3\n",
			"transporters": "node_id\tremote_node_id\tconnection_status\n1\t57\t0\n2\t57\t0\n3\t57\t0\n4\t57\t0\n",
		},
	}
	for _, n := range nodes {
		address := fmt.Sprintf("127.0.0.%d:11860", n.ID)
		if n.Type == mgm.Management {
			address = c.server.Addr()
		}
		c.server.Update(func(s *fake.State) { s.Hostnames[n.ID] = cluster.HostOf(address) })
		c.topology.Services = append(c.topology.Services, placement(n.ID, address))
	}
	self, placed := c.topology.ByID(id)
	if !placed {
		self = placement(id, "127.0.0.1:1")
		c.topology.Services = append(c.topology.Services, self)
	}
	var err error
	c.engine, err = newEngine(p, dbhooks.Config{
		Address: self.Address, Dir: t.TempDir(), Extra: map[string]string{option.KeyTier: self.Role},
	})
	must(t, err)
	switch e := c.engine.(type) {
	case *dataNode:
		c.Service = e.Service
	case *managementNode:
		c.Service = e.Service
	case *sqlNode:
		c.Service = e.Service
	case *restServer:
		c.Service = e.Service
	}
	c.ReadTables = func(_ context.Context, _ local.Snapshot, names ...string) ([][]ndbinfo.Row, error) {
		text := ""
		for _, name := range names {
			if text += c.tables[name]; c.tables[name] == "" {
				return nil, fmt.Errorf("cannot read %s", name)
			}
		}
		return ndbinfo.ParseTables(text), nil
	}
	c.Procs.FindProcess = func() (local.Process, error) {
		if !c.running || c.sent("stop v2") > 0 {
			return local.Process{}, nil
		}
		return local.Process{PID: 1 << 30}, nil // beyond the kernel's limit
	}
	// No test may depend on a quick reply.
	c.Cluster.Cached = map[string]*mgm.Client{c.server.Addr(): {Addrs: []string{c.server.Addr()}, Timeout: time.Minute}}
	c.publish()
	must(t, c.WriteRecord(workdir.SettingsFile, local.Settings{}))
	v, err := c.Snapshot()
	must(t, err)
	l := c.NewLaunch(t.Context(), v)
	l.Version = "9.7.2"
	must(t, c.WriteRecord(workdir.LaunchFile, l))
	return c
}

func (c *fakeCluster) publish() {
	must(c.t, dbhooks.WriteClusterInfo(c.Cfg.Dir, dbhooks.ClusterInfo{Topology: &c.topology, ID: c.id}))
}

func (c *fakeCluster) edit(id int, f func(*model.Placement)) {
	f(&c.topology.Services[slices.IndexFunc(c.topology.Services, func(p model.Placement) bool { return p.ID == id })])
	c.publish()
}

func (c *fakeCluster) setState(id int, state mgm.State) {
	c.server.Update(func(s *fake.State) {
		s.Nodes[slices.IndexFunc(s.Nodes, func(n mgm.Node) bool { return n.ID == id })].State = state
	})
}

func (c *fakeCluster) sent(command string) (n int) {
	for _, r := range c.server.Requests() {
		if r.Command == command {
			n++
		}
	}
	return n
}

func (c *fakeCluster) status() model.Instance {
	c.t.Helper()
	in, err := c.engine.Status(c.t.Context())
	must(c.t, err)
	return in
}

// create writes a file below the service's directory.
func (c *fakeCluster) create(name, content string) {
	must(c.t, os.MkdirAll(filepath.Dir(c.Path(name)), 0o700))
	syscall.ForkLock.RLock() // a child that inherited the open file would make it "text file busy"
	defer syscall.ForkLock.RUnlock()
	must(c.t, os.WriteFile(c.Path(name), []byte(content), 0o700))
}

// release returns a release whose programs only print their version.
func (c *fakeCluster) release(version string, programs ...string) string {
	for _, name := range programs {
		c.create("release/bin/"+name, "#!/bin/sh\necho MySQL distrib mysql-"+version+" ndb-"+version+"\n")
	}
	return c.Path("release")
}

func expectError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil && want != "" || err != nil && (want == "" || !strings.Contains(err.Error(), want)) {
		t.Errorf("got error %v, want %q", err, want)
	}
}
