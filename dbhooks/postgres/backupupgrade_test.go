package postgres_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"ferryman/model"
)

// Backups from before and after pg_upgrade must both be restorable, and retention must remove the
// older ones, although timelines and LSNs no longer show which are older.
func TestManagedBackupAcrossMajorUpgrade(t *testing.T) {
	t.Parallel()
	const oldBin = "/usr/lib/postgresql/15/bin"
	c := newBackupCluster(t, nil)
	newBin := filepath.Dir(server(t))
	if newBin == oldBin {
		t.Skip("needs a newer server in POSTGRES_SERVER, and its pgBackRest; scripts/lab/test runs this")
	}
	old := newInstance(t, oldBin+"/postgres", nil)
	c.bootstrap(old)
	c.prepare()
	c.backUp(old, true)
	awaitNextSecond()
	before := c.insert(1)
	c.insert(2)
	c.prepare()
	old.stopWith(syscall.SIGINT)

	next := newInstance(t, server(t), nil)
	work := shortTempDir(t)
	run := func(name string, args ...string) {
		t.Helper()
		cmd := exec.Command(filepath.Join(newBin, name), args...)
		cmd.Dir, cmd.Env = work, []string{"LC_ALL=C.UTF-8", "PATH=/usr/bin:/bin", "PGPASSWORD=" + password}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", name, err, out)
		}
	}
	succeed(t, old.RemoveInterlock(t.Context()), os.MkdirAll(next.cfg.Dir, 0o700))
	run("initdb", "--pgdata="+next.inData(""), "--username=postgres", "--data-checksums", "--no-sync")
	run("pg_upgrade", "--old-bindir="+oldBin, "--old-datadir="+old.inData(""), "--new-datadir="+next.inData(""),
		"--username=postgres", "--no-sync")
	rules, err := os.ReadFile(old.inData("pg_hba.conf"))
	succeed(t, err, os.WriteFile(next.inData("pg_hba.conf"), rules, 0o600))
	c.configure(next).start()
	next.promoteAt(2)
	c.primary = next
	c.prepare()
	if gap := c.catalog().Gap; gap == "" {
		t.Error("no backup is requested after the upgrade")
	}
	c.insert(3)
	c.backUp(next, false)

	catalog := c.catalog()
	if b := catalog.Backups; len(b) != 2 || b[0].Version != "15" || b[1].Incremental || len(catalog.Ranges) != 2 {
		t.Fatalf("got catalog %+v, want a full backup and a range for each version", catalog)
	}
	c.restores(model.RestoreTarget{Time: before}, "1")
	job := c.job()
	job.Target.Time = before
	_, err = next.RestoreBackup(c.context(), job)
	failsAs(t, err, model.ErrInvalid, "is of PostgreSQL 15")

	job.Expired, job.Backup = catalog.Backups[:1], catalog.Backups[1]
	succeed(t, next.ExpireBackups(c.context(), job))
	if left := c.files("archive/shop/15-*"); len(left) > 0 {
		t.Errorf("the old version's WAL remains: %v", left)
	}
	c.restores(model.RestoreTarget{}, "1 2 3")
}
