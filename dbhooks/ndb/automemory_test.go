package ndb

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"ferryman/dbhooks/ndb/internal/datanode"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

type params = map[string]string

// dataParameters returns the desired state's form of the data nodes' parameters.
func dataParameters(own params) params {
	all := params{}
	for name, value := range own {
		all["data/"+name] = value
	}
	return all
}

func TestRonDBHostChecks(t *testing.T) {
	t.Parallel()
	const shares = "takes nearly all"
	for name, tc := range map[string]struct {
		neighbor      int    // a node on the same host
		before, next  params // before is nil for a first start
		want, warning string
	}{
		"alone":                                    {},
		"two data nodes on one host":               {neighbor: 3, want: "data node 3 is on the same host"},
		"shared host with only DataMemory set":     {neighbor: 3, next: params{"DataMemory": "1G"}, want: "set TotalMemoryConfig"},
		"shared host with both memory pools set":   {neighbor: 3, next: params{"DataMemory": "1G", "DiskPageBufferMemory": "1G"}},
		"shared host with TotalMemoryConfig":       {neighbor: 3, next: params{"TotalMemoryConfig": "4G"}},
		"shared host without automatic memory":     {neighbor: 3, next: params{"AutomaticMemoryConfig": "false"}},
		"running node on a shared host only warns": {neighbor: 3, before: params{}, warning: shares},
		"host shared with mysqld only warns":       {neighbor: 57, warning: shares},
		"larger TotalMemoryConfig exceeds free memory": {
			before: params{"TotalMemoryConfig": "4G"}, next: params{"TotalMemoryConfig": "8G"}, want: "4 GiB more memory",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newFakeCluster(t, product.RonDB, 1)
			d := c.engine.(*dataNode)
			d.memory.HostMemory = func(int) (_, _ model.Bytes) { return 16 << 30, 1 << 30 }
			if tc.neighbor != 0 {
				c.edit(tc.neighbor, func(p *model.Placement) { p.Address = "127.0.0.1:1" })
			}
			var l local.Launch
			if c.running = tc.before != nil; c.running {
				l = local.Launch{ID: 1, Parameters: dataParameters(tc.before)}
			}
			must(t, c.WriteRecord(workdir.LaunchFile, l))
			c.create("release/bin/ndb_config", fakeNDBConfig)
			args := model.Args{Home: c.Path("release"), Parameters: dataParameters(tc.next)}
			v, err := c.Snapshot()
			must(t, err)
			if expectError(t, d.host.Check(t.Context(), v, args.Home, args.Parameters), tc.want); tc.want == "" {
				must(t, c.WriteRecord(workdir.SettingsFile, local.Settings{Parameters: args.Parameters}))
				expectError(t, local.Blocked(c.status().Warnings...), tc.warning)
			}
		})
	}
}

func TestRedoLogMustFitTheDisk(t *testing.T) {
	t.Parallel()
	c := newFakeCluster(t, product.RonDB, 1)
	d := c.engine.(*dataNode)
	c.create("release/bin/ndb_config", fakeNDBConfig)
	configure := func(files string) error {
		must(t, c.WriteRecord(workdir.LaunchFile, local.Launch{}))
		_, err := d.Do(t.Context(), model.OpConfigure, model.Args{
			Home:       c.Path("release"),
			Parameters: params{"data/AutomaticMemoryConfig": "0", "data/NoOfFragmentLogFiles": files},
		})
		return err
	}
	c.running = false
	expectError(t, configure("99999"), "") // a replacement is needed even if its disk is small
	c.topology.Created = false
	c.publish()
	expectError(t, configure("99999"), "the redo log will grow")

	c.running = true
	for _, size := range []model.Bytes{0, 2 * workdir.DiskOf(c.Cfg.Dir).Size} {
		c.create("ndb_1_fs/D8/DBLQH/S0.FragLog", "")
		must(t, os.Truncate(c.Path("ndb_1_fs/D8/DBLQH/S0.FragLog"), int64(size)))
		d.Seen.Store(datanode.Measurements{Memory: d.Seen.Load().Memory})
		must(t, d.Tend(t.Context()))
		if warnings := strings.Join(c.status().Warnings, ""); strings.Contains(warnings, "sparse") != (size > 0) {
			t.Errorf("with a sparse file of %s: %q", size.Human(), warnings)
		}
	}
}

func TestSmallerRedoLogReusesTheOldLogsSpace(t *testing.T) {
	t.Parallel()
	c := newFakeCluster(t, product.RonDB, 1)
	c.create("release/bin/ndb_config", fakeNDBConfig)
	c.create(sysfile, "")
	const files = 1024 // of 1 GiB, in 4 parts
	must(t, os.Truncate(c.Path(sysfile), 4*files<<30))
	v, err := c.Snapshot()
	must(t, err)
	v.Launch.Parameters = params{"data/NoOfFragmentLogFiles": fmt.Sprint(files)}
	must(t, c.engine.(*dataNode).space.CheckRoomForCopy(t.Context(), v, c.Path("release"), params{"FragmentLogFileSize": "1M"}))
}
