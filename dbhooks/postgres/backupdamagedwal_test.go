package postgres_test

import (
	"os"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/model"
)

// Situation: a segment in the middle of the archive is truncated, which no listing shows.
func TestManagedBackupRangeEndsAtDamagedWAL(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	backup := c.backUp(c.primary, true)
	awaitNextSecond()
	c.insert(1)
	c.switchSegment()
	c.insert(2)
	segment := c.switchSegment()
	c.insert(3)
	c.prepare()
	path := c.segmentFile(segment)
	sound, err := os.ReadFile(path)
	succeed(t, err, os.Truncate(path, int64(len(sound)/2)))

	_, err = c.verify(c.primary, backup)
	failsAs(t, err, dbhooks.ErrDamagedBackup, "")
	listed := c.catalog()
	if !strings.Contains(listed.Gap, segment) {
		t.Fatalf("got gap %q, want one at segment %s", listed.Gap, segment)
	}
	c.restores(model.RestoreTarget{Time: listed.Ranges[0].To}, "1")

	succeed(t, os.WriteFile(path, sound, 0o600))
	if gap := c.catalog().Gap; gap != "" {
		t.Errorf("got gap %q after the segment was repaired", gap)
	}
}
