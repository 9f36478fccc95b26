package datanode

import (
	"strings"
	"testing"

	"ferryman/model"
)

func TestFitHost(t *testing.T) {
	const gb = 1 << 30
	for _, tt := range []struct {
		memory, disk model.Bytes
		cpus         int
		own          map[string]string
		want         string
	}{
		{4 * gb, 10 * gb, 8, nil, "TotalMemoryConfig=2048M DiskPageBufferMemory=64M NumCPUs=2 FragmentLogFileSize=16M " +
			"SharedGlobalMemory=128M TransactionMemory=128M TotalSendBufferMemory=128M"},
		{5 * gb, 10 * gb, 2, map[string]string{"TransactionMemory": "1G"}, "TotalMemoryConfig=2048M DiskPageBufferMemory=64M NumCPUs=2 " +
			"FragmentLogFileSize=16M SharedGlobalMemory=128M TotalSendBufferMemory=128M"},
		{256 * gb, 4000 * gb, 32, nil, "TotalMemoryConfig=131072M DiskPageBufferMemory=64M NumCPUs=32 FragmentLogFileSize=1024M"},
		{24 * gb, 100 * gb, 4, map[string]string{"datamemory": "1G", "NoOfFragmentLogFiles": "4"}, "DiskPageBufferMemory=64M NumCPUs=4"},
	} {
		var got []string
		for _, fit := range fitHost(tt.memory, tt.disk, tt.cpus) {
			if fit.AppliesTo(tt.own) {
				got = append(got, fit.Name+"="+fit.Value)
			}
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s with %v: got %v, want %s", tt.memory.Human(), tt.own, got, tt.want)
		}
	}
}
