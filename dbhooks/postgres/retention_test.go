package postgres

import (
	"fmt"
	"testing"
	"time"

	"ferryman"
)

// ExpireArchiveTimers makes the next round of upkeep act as if a long time had passed.
func (e *Engine) ExpireArchiveTimers() {
	e.upkeep.archive = archiveUpkeep{failingSince: time.Now().Add(-rejectedFor)}
}

func TestOnlyGeneratedSlotNamesAreOurs(t *testing.T) {
	t.Parallel()
	long := slot("orders-1.databases.eu-central-1.internal.example.com:5432")
	for name, want := range map[string]bool{
		slot("n1:5432"): true, slot("[::1]:5432"): true, long: true, long + cloneSlotSuffix: true,
		"ferryman_backup": false, "ferryman_backup_202401": false, "ferryman_backup_clone": false,
		slot("n1:5432") + "_old": false,
	} {
		if got := (slotInfo{Name: name, Type: "physical"}).ours(); got != want {
			t.Errorf("%s: got %t, want %t", name, got, want)
		}
	}
}

func TestCloneRetention(t *testing.T) {
	t.Parallel()
	const gib = 1 << 30
	member := slotInfo{Name: slot("a:1"), Type: "physical", Restart: gib, Unbounded: true}
	clone := member
	clone.Name += cloneSlotSuffix
	space := &ferryman.Disk{Free: 90 * gib, Size: 200 * gib}
	if got := cloneRetention([]slotInfo{member}, 11*gib, space); got != nil {
		t.Errorf("without a clone: got %v, want the default limit", got)
	}
	got := fmt.Sprint(cloneRetention([]slotInfo{member, clone}, 11*gib, space))
	if want := "[max_slot_wal_keep_size = '49152MB']"; got != want {
		t.Errorf("with a clone: got %s, want %s", got, want)
	}
	if member.dropReason(11*gib, time.Hour, space) == "" || clone.dropReason(11*gib, time.Hour, space) != "" {
		t.Error("only the clone slot may retain 10 GiB")
	}
	if clone.dropReason(11*gib, time.Hour, &ferryman.Disk{Free: gib, Size: 200 * gib}) == "" {
		t.Error("the clone slot must not fill the disk")
	}
}

func TestInheritedSegments(t *testing.T) {
	t.Parallel()
	const size = 16 << 20
	history := []branch{{1, 3*size + 100}, {2, 3*size + 200}, {4, 4 * size}}
	for mark, want := range map[archiveMark]string{
		{Timeline: 1, Unarchived: 2 * size}: "[000000010000000000000002 000000040000000000000003]",
		{Timeline: 4, Unarchived: 4 * size}: "[]",
		{Timeline: 2}:                       "[000000040000000000000003]",
		{Timeline: 4}:                       "[]",
	} {
		if got := fmt.Sprint(mark.inheritedSegments(history, size)); got != want {
			t.Errorf("%+v: got %s, want %s", mark, got, want)
		}
	}
}
