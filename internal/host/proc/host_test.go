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
		if got := lowestMemoryLimit(mount, tt.groups); got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
	}
}
