package proc

import (
	"math"
	"testing"
	"testing/fstest"

	"github.com/prometheus/procfs"
)

func TestLowestMemoryLimit(t *testing.T) {
	v2 := []procfs.Cgroup{{Path: "/db.slice/db.service"}}
	v1 := []procfs.Cgroup{
		{Path: "/other", Controllers: []string{"cpu"}},
		{Path: "/db.slice/db.service", Controllers: []string{"memory"}},
	}
	type files = map[string]string
	for name, tt := range map[string]struct {
		groups []procfs.Cgroup
		files  files
		want   uint64
	}{
		"no limit":          {v2, files{"db.slice/db.service/memory.max": "max"}, math.MaxUint64},
		"a unit":            {v2, files{"memory.max": "9", "db.slice/db.service/memory.max": "2"}, 2},
		"a slice":           {v2, files{"db.slice/memory.max": "3", "db.slice/db.service/memory.max": "5"}, 3},
		"another unit":      {v2, files{"memory.max": "9", "db.slice/web.service/memory.max": "2"}, 9},
		"no process":        {nil, files{"memory.max": "9", "db.slice/memory.max": "3"}, 9},
		"another namespace": {[]procfs.Cgroup{{Path: "/../../db.service"}}, files{"memory.max": "9"}, 9},
		"a container in v1": {nil, files{"memory/memory.limit_in_bytes": "9"}, 9},
		"a slice in v1": {v1, files{
			"memory/db.slice/memory.limit_in_bytes": "3", "memory/other/memory.limit_in_bytes": "1",
		}, 3},
	} {
		mount := fstest.MapFS{}
		for path, value := range tt.files {
			mount[path] = &fstest.MapFile{Data: []byte(value + "\n")}
		}
		if got, _ := cgroupMemory(mount, tt.groups); got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
	}
}

func TestAvailableMemoryBelowLimits(t *testing.T) {
	groups := []procfs.Cgroup{{Path: "/db.slice/db.service"}}
	type files = map[string]string
	for name, tt := range map[string]struct {
		files files
		want  uint64
	}{
		"no limit":       {files{"db.slice/memory.max": "max", "db.slice/memory.current": "5"}, math.MaxUint64},
		"over the limit": {files{"db.slice/memory.max": "4", "db.slice/memory.current": "5"}, 0},
		"the page cache": {files{
			"memory.max": "100", "memory.current": "90", "memory.stat": "inactive_file 20\nactive_file 5",
		}, 35},
		"the page cache in v1": {files{
			"memory/memory.limit_in_bytes": "100", "memory/memory.usage_in_bytes": "90",
			"memory/memory.stat": "active_file 1\ntotal_inactive_file 20\ntotal_active_file 5",
		}, 35},
		"a slice that others have filled": {files{
			"db.slice/memory.max": "100", "db.slice/memory.current": "95",
			"db.slice/db.service/memory.max": "50", "db.slice/db.service/memory.current": "10",
		}, 5},
	} {
		mount := fstest.MapFS{}
		for path, value := range tt.files {
			mount[path] = &fstest.MapFile{Data: []byte(value + "\n")}
		}
		if _, got := cgroupMemory(mount, groups); got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
	}
}
