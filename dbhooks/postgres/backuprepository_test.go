package postgres_test

import (
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"ferryman/model"
)

// Situation: a bucket's lifecycle rule deletes everything that is older than the last full backup.
func TestManagedBackupSurvivesLifecycleRule(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	c.insert(1)
	c.failOver(replica)
	c.prepare()
	old := time.Now().AddDate(-1, 0, 0)
	eachObject := func(f func(path string, modified time.Time) error) {
		succeed(t, filepath.Walk(c.repository.Path, func(path string, info fs.FileInfo, err error) error {
			if err != nil || !info.Mode().IsRegular() {
				return err
			}
			return f(path, info.ModTime())
		}))
	}
	eachObject(func(path string, _ time.Time) error { return os.Chtimes(path, old, old) })
	c.backUp(c.primary, true)
	c.insert(2)
	segment := c.switchSegment()
	c.primary.awaitAnswer(segment, "select last_archived_wal from pg_stat_archiver")
	eachObject(func(path string, modified time.Time) error {
		if time.Since(modified) < time.Hour {
			return nil
		}
		return os.Remove(path)
	})
	if len(c.files("archive/shop/*/"+segment[:8]+".history")) != 1 {
		t.Error("the history file of the current timeline was deleted")
	}
	c.restores(model.RestoreTarget{}, "1 2")
	c.restores(model.RestoreTarget{Backup: c.backUp(c.primary, false)}, "1 2")
}

// Situation: pgBackRest has labeled the last backup with the local time of a host in the east.
func TestManagedBackupAfterOneInAnotherTimeZone(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	first := c.backUp(c.primary, true)
	if at, err := time.Parse("20060102-150405F", first); err != nil || time.Since(at).Abs() > 10*time.Minute {
		t.Errorf("got label %s (%v), want the time in UTC", first, err)
	}
	eastern := exec.Command("pgbackrest", "--config="+c.primary.cfg.Dir+"/pgbackrest/pgbackrest.conf", "--stanza=shop",
		"--type=full", "backup")
	host, _, _ := net.SplitHostPort(c.primary.cfg.Address)
	eastern.Env = append(os.Environ(), "TZ=UTC-14", "PGHOST="+host, "PGPASSWORD="+password)
	if out, err := eastern.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.insert(1)
	c.backUp(c.primary, false)
	last := c.backUp(c.primary, true)
	if newest := c.catalog().Newest(); newest.ID != last || time.Since(newest.Ended).Abs() > time.Hour {
		t.Errorf("got the newest backup %+v, want %s with the true time", newest, last)
	}
	c.restores(model.RestoreTarget{}, "1")
}
