package ndb

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/datanode"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgm/fake"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

const noTTL = 0xffffff00

// tableDefinition returns the properties of a file S0.TableList that matter, as RonDB writes them.
func tableDefinition(name string, ttl, unitsPerSecond uint32) string {
	file := append(make([]byte, 128), 0, 1, 0, 1)
	file = append(binary.BigEndian.AppendUint32(file, uint32(len(name)+1)), name...)
	file = append(file, make([]byte, 4-len(name)%4)...)
	for _, word := range []uint32{2, 17, 164, ttl, 165, 1, 172, unitsPerSecond, 1<<16 | 1000, 1, 0, 164, 5} {
		file = binary.BigEndian.AppendUint32(file, word)
	}
	return string(file)
}

// newFakeWithTables returns RonDB's data node 1, whose peer may run another version. Of the tables,
// the one with ID 19 has been dropped.
func newFakeWithTables(t *testing.T, own, peer string, ttl, unitsPerSecond uint32) *fakeCluster {
	c := newFakeCluster(t, product.RonDB, 1)
	c.server.Update(func(s *fake.State) {
		s.Nodes[0].Version, _ = mgm.ParseVersion(own)
		s.Nodes[1].Version, _ = mgm.ParseVersion(peer)
	})
	c.create("ndb_1_fs/D1/DBDICT/T17/S0.TableList", tableDefinition("shop/def/carts", ttl, unitsPerSecond))
	c.create("ndb_1_fs/D1/DBDICT/T18/S0.TableList", tableDefinition("shop/def/carts", ttl, 0)[:140])
	c.create("ndb_1_fs/D1/DBDICT/T19/S0.TableList", tableDefinition("shop/def/dropped", 60, 1))
	c.create("release/bin/ndb_config", fakeNDBConfig)
	c.create("release/bin/ndb_show_tables", "#!/bin/sh\n"+`printf "%s\t'%s'\t'Online'\t'Yes'\t'db'\t'def'\t'name'\n" `+
		"2 SystemTable 17 UserTable 18 UserTable")
	must(t, c.WriteRecord(workdir.LaunchFile, local.Launch{ID: 1, Version: own, Home: c.Path("release")}))
	return c
}

func TestTTLTablesKeepADataNodeFromAnOlderRelease(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		own, peer, to string
		ttl, units    uint32
		refused       bool
	}{
		{"26.02.17", "26.02.17", "26.02.16", 60, 0, true},
		{"26.02.17", "26.02.17", "26.02.16", noTTL, 0, false},
		{"26.02.17", "26.02.16", "26.02.16", 60, 0, false}, // the canary
		{"26.02.16", "26.02.17", "26.02.15", 60, 0, false},
		{"26.02.19", "26.02.19", "26.02.17", 60, 0, false},
		{"26.02.19", "26.02.19", "26.02.18", 60, 1000, true},
		{"26.02.19", "26.02.19", "26.05.0", 60, 0, true},
		{"26.02.19", "26.02.19", "26.10.2", 60, 0, false},
		{"26.02.19", "26.02.19", "26.10.3", 60, 1000, true},
		{"26.10.4", "26.10.4", "27.02.0", 60, 1000, false},
	} {
		t.Run(fmt.Sprint(tt), func(t *testing.T) {
			t.Parallel()
			c := newFakeWithTables(t, tt.own, tt.peer, tt.ttl, tt.units)
			want := map[bool]string{true: "the tables with a TTL (shop.carts)"}[tt.refused]
			result, err := c.engine.Do(t.Context(), model.OpPreflight, model.Args{Version: tt.to})
			must(t, err)
			expectError(t, local.Blocked(result.Blockers...), want)

			// A rollback has no preflight.
			must(t, dbhooks.WriteClusterInfo(c.Cfg.Dir, dbhooks.ClusterInfo{Topology: &c.topology, ID: 1, NextVersion: tt.to}))
			expectError(t, c.engine.(dbhooks.Stopper).Stop(t.Context()), want)
		})
	}
}

func TestAdviceOnTTLTablesAndThePageCache(t *testing.T) {
	t.Parallel()
	c := newFakeWithTables(t, "26.02.19", "26.02.19", 60, 0)
	d := c.engine.(*dataNode)
	expect := func(parameters params, want string) {
		t.Helper()
		must(t, c.WriteRecord(workdir.SettingsFile, local.Settings{Parameters: parameters}))
		d.Seen.Store(datanode.Measurements{})
		must(t, d.Tend(t.Context()))
		if got := strings.Join(c.status().Advice, "\n"); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("with %v: got the advice %q, want %q", parameters, got, want)
		}
	}
	expect(nil, "no REST server purges the expired rows of the tables with a TTL (shop.carts)")
	c.topology.Services = append(c.topology.Services, placement(185, "127.0.0.1:4406"))
	c.publish()
	expect(nil, "")
	expect(params{"rest/TTLPurge.Enable": "false"}, "no REST server purges")
	expect(params{"data/DataMemory": "1G"}, "set DiskPageBufferMemory")
	expect(params{"data/DataMemory": "1G", "data/DiskPageBufferMemory": "64M"}, "")
}
