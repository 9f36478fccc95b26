package ndb

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/model"
)

type params = map[string]string

func TestAutomaticMemory(t *testing.T) {
	t.Parallel()
	const gib = 1 << 30
	for _, tc := range []struct {
		params      configini.Params
		total, used model.Bytes
		container   bool
		want        string
	}{
		{total: 8 * gib},
		{total: 3 * gib, want: "this host has 3"},
		{total: 3 * gib, container: true},
		{params: params{"TotalMemoryConfig": "2560M"}, total: 3 * gib},
		{params: params{"TotalMemoryConfig": "1G"}, total: 8 * gib, want: "TotalMemoryConfig is 1"},
		{params: params{"TotalMemoryConfig": "9G"}, total: 8 * gib, want: "lower TotalMemoryConfig"},
		{params: params{"TotalMemoryConfig": "4G"}, total: 8 * gib, used: 3 * gib, want: "TotalMemoryConfig is 4"},
		{params: params{"TotalMemoryConfig": "4G", "DataMemory": "3G"}, total: 8 * gib, want: "needs at least"},
		{params: params{"DataMemory": "6G"}, total: 8 * gib, want: "needs at least"},
		{params: params{"DataMemory": "4G", "SharedGlobalMemory": "0"}, total: 8 * gib},
	} {
		expectError(t, parseAutomaticMemory(tc.params, tc.container).check(tc.total, tc.used), tc.want)
	}
}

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
			c := newFakeCluster(t, productRonDB, 1)
			d := c.engine.(*dataNode)
			d.hostMemory = func(int) (_, _ model.Bytes) { return 16 << 30, 1 << 30 }
			if tc.neighbor != 0 {
				c.edit(tc.neighbor, func(p *model.Placement) { p.Address = "127.0.0.1:1" })
			}
			var l launch
			if c.running = tc.before != nil; c.running {
				l = launch{ID: 1, settings: settings{Parameters: dataParameters(tc.before)}}
			}
			must(t, c.writeRecord(launchFile, l))
			c.create("release/bin/ndb_config", fakeNDBConfig)
			args := model.Args{Home: c.path("release"), Parameters: dataParameters(tc.next)}
			v, err := c.snapshot()
			must(t, err)
			if expectError(t, d.checkHost(t.Context(), v, args.Home, args.Parameters), tc.want); tc.want == "" {
				must(t, c.writeRecord(settingsFile, settings{Parameters: args.Parameters}))
				expectError(t, blocked(c.status().Warnings...), tc.warning)
			}
		})
	}
}

func TestRedoLogMustFitTheDisk(t *testing.T) {
	t.Parallel()
	c := newFakeCluster(t, productRonDB, 1)
	d := c.engine.(*dataNode)
	c.create("release/bin/ndb_config", fakeNDBConfig)
	configure := func(files string) error {
		must(t, c.writeRecord(launchFile, launch{}))
		_, err := d.Do(t.Context(), model.OpConfigure, model.Args{
			Home:       c.path("release"),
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
	for _, size := range []model.Bytes{0, 2 * diskOf(c.cfg.Dir).Size} {
		c.create("ndb_1_fs/D8/DBLQH/S0.FragLog", "")
		must(t, os.Truncate(c.path("ndb_1_fs/D8/DBLQH/S0.FragLog"), int64(size)))
		d.seen.Store(measurements{memory: d.seen.Load().memory})
		must(t, d.Tend(t.Context()))
		if warnings := strings.Join(c.status().Warnings, ""); strings.Contains(warnings, "sparse") != (size > 0) {
			t.Errorf("with a sparse file of %s: %q", size.Human(), warnings)
		}
	}
}

func TestSmallerRedoLogReusesTheOldLogsSpace(t *testing.T) {
	t.Parallel()
	c := newFakeCluster(t, productRonDB, 1)
	c.create("release/bin/ndb_config", fakeNDBConfig)
	c.create(sysfile, "")
	const files = 1024 // of 1 GiB, in 4 parts
	must(t, os.Truncate(c.path(sysfile), 4*files<<30))
	v, err := c.snapshot()
	must(t, err)
	v.launch.Parameters = params{"data/NoOfFragmentLogFiles": fmt.Sprint(files)}
	must(t, c.engine.(*dataNode).checkRoomForCopy(t.Context(), v, c.path("release"), params{"FragmentLogFileSize": "1M"}))
}
