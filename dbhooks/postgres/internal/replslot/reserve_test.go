package replslot

import (
	"testing"

	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

func TestReserveSlotsAreNotTreatedAsUserSlots(t *testing.T) {
	all := []Slot{{Name: ReserveName("shop"), Type: "logical"}}
	if !all[0].IsReserve() || OwnName.MatchString(all[0].Name) || ReserveName("Shop") == all[0].Name {
		t.Fatalf("%s is not a distinct name", all[0].Name)
	}
	if LiftLimitForUserSlots(all) != nil || LocalOnlyWarnings(all, 16) != nil || StrandedWarnings(all, nil) != nil {
		t.Error("the reserve's slot lifts the limit, or causes a warning")
	}
}

func TestWhenAReserveSlotIsDropped(t *testing.T) {
	const far = wal.LSN(2 * MaxRetainedWAL)
	for _, c := range []struct {
		name      string
		unbounded bool
		end       wal.LSN
		want      bool
	}{
		{"slot is up to date", true, 2, false},
		{"lagging slot is kept if PostgreSQL enforces the limit", false, far, false},
		{"lagging slot is kept while the disk has room", true, far, false},
		{"lagging slot is dropped before it fills the disk", true, 100 * far, true},
	} {
		s := Slot{Name: ReserveName("shop"), Type: "logical", Active: true, Feedback: true, Restart: 1, Unbounded: c.unbounded}
		disk := &model.Disk{Size: 1 << 40, Free: 900<<30 - model.Bytes(c.end)}
		if got := s.ReserveDropReason(c.end, disk); (got != "") != c.want {
			t.Errorf("%s: got %q", c.name, got)
		}
		if s.Name = "capture"; s.ReserveDropReason(c.end, disk) != "" {
			t.Errorf("%s: a user's slot would be dropped", c.name)
		}
	}
}

func TestSlotSyncStaysOnWhileAStandbyHasSyncedSlots(t *testing.T) {
	if SyncSettings([]Slot{{Synced: true}}, nil) == nil || SyncSettings([]Slot{{}}, nil) != nil {
		t.Error("a standby must synchronize for exactly as long as it has a copy to drop")
	}
}
