package session

import (
	"testing"

	"ferryman/dbhooks/postgres/internal/wal"
)

func TestStandbyWaitsAtTimelineFork(t *testing.T) {
	t.Parallel()
	source := wal.Lineage{Timeline: 2, LSN: 200, Ancestors: []wal.Branch{{Timeline: 1, End: 100}}}
	for name, tt := range map[string]struct {
		in   Info
		want bool
	}{
		"pg_wal has the new timeline": {Info{Timeline: 2, Replayed: 100, Startup: "RecoveryWalStream"}, true},
		"past the fork":               {Info{Timeline: 2, Replayed: 150, Startup: "RecoveryWalStream"}, false},
		"delayed":                     {Info{Timeline: 1, Replayed: 100, Startup: "RecoveryApplyDelay"}, false},
	} {
		if got := tt.in.WaitsAtFork(source); got != tt.want {
			t.Errorf("%s: got %t, want %t", name, got, tt.want)
		}
	}
}
