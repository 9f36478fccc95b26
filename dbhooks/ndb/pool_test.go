package ndb

import (
	"context"
	"slices"
	"testing"

	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgm/fake"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

const poolKey = "sql/ndb_cluster_connection_pool"

func (c *fakeCluster) connect(id int) {
	c.server.Update(func(s *fake.State) {
		s.Nodes = append(s.Nodes, mgm.Node{ID: id, Type: mgm.API, State: mgm.Connected, Address: "127.0.0.1"})
	})
}

func TestConfigDeclaresAPISlotsForConnectionPools(t *testing.T) {
	t.Parallel()
	c := newFakeCluster(t, product.NDB, 49)
	m := c.engine.(*managementNode)
	expect := func(size string, hosts map[int]string, absent int) {
		t.Helper()
		v, err := m.Snapshot()
		must(t, err)
		client, err := m.Cluster.PatientClient(m.Address())
		must(t, err)
		must(t, m.reloader.RecordUsedPool(t.Context(), v, client))
		config, err := newManagementNode(c.Service).Generate(&c.topology, params{poolKey: size})
		must(t, err)
		for id, host := range hosts {
			if n, ok := config.Node(id); !ok || n.Host != host || config.Number(n, "Dedicated", 0) != 1 {
				t.Errorf("size %s, slot %d: %+v", size, id, n)
			}
		}
		if _, ok := config.Node(absent); ok {
			t.Errorf("size %s: slot %d is declared", size, absent)
		}
	}
	expect("8", map[int]string{57: "127.0.0.57", 72: "", 73: "127.0.0.57", 170: "127.0.0.58", 184: ""}, 185)
	expect("1", nil, 184) // unused slots are removed, as when a larger pool is rolled back
	c.connect(154)
	expect("1", map[int]string{153: "127.0.0.57", 184: ""}, 152)
}

func TestPoolIsRefusedWithoutNodeIDs(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		size    string
		id      int
		adopted bool
		want    string
	}{{"2", 72, false, ""}, {"2", 73, false, "below 73"}, {"1", 73, false, ""}, {"2", 57, true, "config_file"}} {
		topology := &model.Topology{Adopted: tt.adopted, Services: []model.Placement{placement(tt.id, "")}}
		expectError(t, option.CheckPool(topology, params{poolKey: tt.size}), tt.want)
	}
}

func TestDataNodeRestartsForALargerPool(t *testing.T) {
	t.Parallel()
	c := newFakeCluster(t, product.NDB, 1)
	for size, want := range map[string]bool{"1": false, "2": true} {
		result, err := c.engine.Do(t.Context(), model.OpConfigure, model.Args{Parameters: params{poolKey: size}})
		must(t, err)
		if m := c.status().Membership; result.RestartNeeded != want || (m.Needs == model.NeedsRestart) != want {
			t.Errorf("size %s: %+v, %+v", size, result, m)
		}
	}
}

func TestSQLNodeStartsAndVerifiesItsPool(t *testing.T) {
	t.Parallel()
	c := newFakeCluster(t, product.NDB, 58)
	c.running = false
	c.create("data/mysql.ibd", "")
	must(t, c.WriteRecord(workdir.SettingsFile, local.Settings{Parameters: params{poolKey: "3"}}))
	command, err := c.engine.Command(t.Context(), c.release("9.7.2", "mysqld"))
	if must(t, err); !slices.Contains(command.Exec, "--ndb-cluster-connection-pool-nodeids=58,170,154") {
		t.Errorf("got %q", command.Exec)
	}
	if ids := (local.Settings{Parameters: params{poolKey: "3"}}).PoolIDs(73); !slices.Equal(ids, []int{73}) {
		t.Errorf("the 17th SQL node gets %v", ids)
	}
	expired, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = c.engine.Do(expired, model.OpVerify, model.Args{})
	expectError(t, err, "node ID 170")
	c.connect(170)
	c.connect(154)
	_, err = c.engine.Do(t.Context(), model.OpVerify, model.Args{})
	must(t, err)
}
