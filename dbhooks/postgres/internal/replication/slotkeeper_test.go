package replication

import (
	"testing"
	"time"

	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/session"
)

func TestSlotsOfAnIdleServerAreCheckedLessOften(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		replica, wrote bool
		age            time.Duration
		want           bool
	}{
		{false, true, 0, true},
		{false, false, 0, false},
		{false, false, checkInterval, true},
		{true, true, 0, false},
		{true, true, checkInterval, true},
		{true, false, checkInterval, false},
		{true, false, idleCheckInterval, true},
	} {
		in := session.Info{Replica: tt.replica}
		k := &SlotKeeper{monitor: new(monitor.Monitor),
			upkeep: slotUpkeep{checked: time.Now().Add(-tt.age), activity: in.Activity()}}
		if tt.wrote {
			in.LSN++
		}
		if got := k.isDue(in); got != tt.want {
			t.Errorf("%+v: got %t", tt, got)
		}
	}
}
