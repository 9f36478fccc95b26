package ndb

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"ferryman"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgm/fake"
)

// newFakeRonDB returns the management node of a node group whose third replica is inactive.
func newFakeRonDB(t *testing.T) *fakeCluster {
	c := newFakeCluster(t, productRonDB, 49)
	c.server.Update(func(s *fake.State) {
		s.Nodes = slices.DeleteFunc(s.Nodes, func(n mgm.Node) bool { return n.ID == 4 })
		s.RonDB, s.Inactive[3], s.Nodes[2].State = true, true, mgm.NoContact
	})
	c.topology.Services = slices.DeleteFunc(c.topology.Services, func(p ferryman.Placement) bool { return p.ID == 4 })
	c.edit(1, func(p *ferryman.Placement) { p.Address = "127.0.0.9:11860" }) // off the management host
	c.server.Update(func(s *fake.State) { s.Hostnames[1] = "127.0.0.9" })
	c.placeThird("")
	c.create("release/bin/ndb_mgm", fake.ClientScript)
	must(t, c.writeRecord(launchFile, launch{ID: 49, Version: "24.10.1", Home: c.path("release")}))
	v, err := c.snapshot()
	must(t, err)
	_, text, err := c.engine.(*managementNode).desiredConfig(v)
	must(t, err)
	must(t, c.writeFile(configFile, text))
	return c
}

// placeThird puts data node 3 on a host, or removes it.
func (c *fakeCluster) placeThird(host string) {
	c.topology.Services = slices.DeleteFunc(c.topology.Services, func(p ferryman.Placement) bool { return p.ID == 3 })
	if host != "" {
		c.topology.Services = append(c.topology.Services,
			ferryman.Placement{ID: 3, Role: RoleData, Group: "0", Address: host + ":11860", Since: 2})
	}
	c.publish()
}

func (c *fakeCluster) configure() (string, error) {
	result, err := c.engine.Do(c.t.Context(), ferryman.OpConfigure, ferryman.Args{})
	return strings.Join(result.Notes, "; "), err
}

// needsConfigure reports whether the planner would run the configure operation.
func (c *fakeCluster) needsConfigure() bool {
	return c.status().Membership.Needs == ferryman.NeedsConfigure
}

// expectThird checks both the served configuration and what the running processes know.
func (c *fakeCluster) expectThird(host string) {
	c.t.Helper()
	c.server.Update(func(s *fake.State) {
		for _, got := range []fake.Peer{{Host: s.Hostnames[3], Inactive: s.Inactive[3]}, s.Peer(3)} {
			if got.Inactive != (host == "") || host != "" && got.Host != host {
				c.t.Errorf("data node 3 is %+v, want it on %q", got, host)
			}
		}
	})
	if c.needsConfigure() {
		c.t.Errorf("the configuration is incomplete: %s", c.status().Membership.Why)
	}
}

func TestRonDBActivation(t *testing.T) {
	t.Parallel()
	c := newFakeRonDB(t)
	for _, tc := range []struct{ third, want string }{
		{"", ""},
		{"192.0.2.7", "moved data node 3 to 192.0.2.7; activated data node 3"},
		{"192.0.2.7", ""},
		{"192.0.2.8", "deactivated data node 3; moved data node 3 to 192.0.2.8; activated data node 3"},
		{"", "deactivated data node 3"},
		// The configuration has this host already, as a placeholder.
		{"127.0.0.1", "moved data node 3 to 127.0.0.1; activated data node 3"},
	} {
		c.placeThird(tc.third)
		if notes, err := c.configure(); err != nil || notes != tc.want {
			t.Fatalf("with the third replica on %q: %q, %v; want %q", tc.third, notes, err, tc.want)
		}
		c.expectThird(tc.third)
	}

	c.setState(3, mgm.Started)
	c.placeThird("")
	_, err := c.configure()
	expectError(t, err, "data node 3 is still running")

	c.setState(3, mgm.NoContact)
	c.server.Reply("ndb_mgm", "Ok\n")
	_, err = c.configure()
	expectError(t, err, "ndb_mgm reported success")
}

func TestInterruptedActivationIsCompleted(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		fails, host string
		byHand      bool // an operator has deactivated the node
	}{
		{"deactivate", "", false},
		{"deactivate", "192.0.2.8", false},
		{"set_hostname", "192.0.2.8", false},
		{"activate", "192.0.2.8", false},
		{"activate", "192.0.2.7", true},
	} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			t.Parallel()
			c := newFakeRonDB(t)
			c.placeThird("192.0.2.7")
			_, err := c.configure()
			must(t, err)
			if tc.byHand {
				_, err := run(t.Context(), c.path("release/bin/ndb_mgm"), "--ndb-connectstring="+c.server.Addr(),
					"--execute=3 DEACTIVATE")
				must(t, err)
			}
			c.placeThird(tc.host)
			c.server.Update(func(s *fake.State) { s.FailOnce = tc.fails })
			for _, want := range []string{"ndb_mgm failed", ""} {
				if !c.needsConfigure() {
					t.Fatal("the management node reports no work")
				}
				_, err = c.configure()
				expectError(t, err, want)
			}
			c.expectThird(tc.host)
		})
	}
}

// Running nodes learn only the host and the activation of a data node.
func TestActivationChangesNoConnection(t *testing.T) {
	t.Parallel()
	const adopted = "[ndbd default]\nNoOfReplicas=3\n%s[ndb_mgmd]\nNodeId=49\nHostName=m\n" +
		"[ndbd]\nNodeId=1\nHostName=n1\n[ndbd]\nNodeId=2\nHostName=n2\n[ndbd]\nNodeId=3\nNodeActive=0\n" +
		"[ndbd]\nNodeId=4\nHostName=n4\n[ndbd]\nNodeId=5\nHostName=n5\n[ndbd]\nNodeId=6\nNodeActive=0\n"
	for name, file := range map[string]string{
		"new": "", "dynamic ports": fmt.Sprintf(adopted, ""), "fixed port": fmt.Sprintf(adopted, "ServerPort=7\n"),
	} {
		c := newFakeCluster(t, productRonDB, 49)
		if file != "" {
			c.create(adoptedFile, file)
		}
		topology := ferryman.Topology{Created: true, Services: []ferryman.Placement{placement(49, "m:1186")}}
		activate := func(since uint64, ids ...int) *configini.Config {
			for _, id := range ids {
				topology.Services = append(topology.Services, ferryman.Placement{
					ID: id, Role: RoleData, Group: fmt.Sprint((id - 1) / 3), Address: fmt.Sprintf("n%d:2202", id), Since: since,
				})
			}
			config, err := c.generate(&topology, nil)
			must(t, err)
			return config
		}
		for _, change := range configini.Diff(activate(1, 1, 2, 4, 5), activate(2, 3, 6)) {
			if change.Name != "HostName" && change.Name != "NodeActive" {
				t.Errorf("%s: the activation changes %+v", name, change)
			}
		}
	}
}
