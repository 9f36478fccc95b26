package postgres

import (
	"strings"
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
		if fixedMemory(got) != tt.buffers || got["max_wal_size"] != tt.wal || got["max_wal_senders"] != "16" {
			t.Errorf("%s of memory and %s of disk: got %v", tt.memory.Human(), tt.disk.Human(), got)
		}
		for name, value := range got {
			if err := preflight.CheckParameter("", name, value); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestFixedDisk(t *testing.T) {
	for value, want := range map[string]model.Bytes{"16GB": 16 * gibibyte, "2048": 2 * gibibyte, "": 0} {
		if got := fixedDisk(map[string]string{"MAX_WAL_SIZE": value}); got != want {
			t.Errorf("%q: got %d, want %d", value, got, want)
		}
	}
}

func TestOnlyStockSettingsOnALargeHostGetAdvice(t *testing.T) {
	if got := adviseOnSize("128MB", 16*gibibyte); len(got) != 1 || !strings.Contains(got[0], "shared_buffers=4096MB") {
		t.Errorf("got %q, want a quarter of the memory", got)
	}
	if got := append(adviseOnSize("128MB", gibibyte), adviseOnSize("1GB", 16*gibibyte)...); got != nil {
		t.Errorf("got %q, want no advice", got)
	}
}
