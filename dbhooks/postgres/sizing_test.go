package postgres

import (
	"testing"

	"ferryman/dbhooks/postgres/internal/preflight"
	"ferryman/model"
)

func TestSizeFor(t *testing.T) {
	for _, tt := range []struct {
		memory, disk, buffers model.Bytes
		wal                   string
	}{
		{256 * mebibyte, gibibyte, 128 * mebibyte, "1024MB"},
		{16 * gibibyte, 100 * gibibyte, 4 * gibibyte, "5120MB"},
		{1024 * gibibyte, 10000 * gibibyte, 64 * gibibyte, "16384MB"},
	} {
		got := sizeFor(tt.memory, tt.disk, 3)
		if fixedMemory(got) != tt.buffers || got["max_wal_size"] != tt.wal {
			t.Errorf("%s of memory and %s of disk: got %v", tt.memory.Human(), tt.disk.Human(), got)
		}
		for name, value := range got {
			if err := preflight.CheckParameter("", name, value); err != nil {
				t.Error(err)
			}
		}
	}
}
