package postgres_test

import (
	"os"
	"os/exec"
	"strconv"
	"testing"

	"ferryman/model"
)

func TestManagedBackupRestoresFromSecondRepository(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, map[string]string{model.ParameterArchive: model.ArchiveAlways})
	replica := c.addReplica()
	second := c.addSecond(c.primary, replica)
	second.second = true
	second.prepare()
	c.backUp(c.primary, true)

	reconnect := c.cutOff()
	id := second.backUp(replica, true)
	awaitNextSecond()
	afterOne := c.insert(1)
	abandoned := c.insert(2)
	c.insert(3)
	second.prepare()
	_, err := second.verify(replica, id)
	succeed(t, err)
	reconnect()
	c.prepare()

	// Only the first repository knows that a copy has used this timeline number.
	const strayTimeline = 0xD
	stray := t.TempDir() + "/0000000D.history"
	succeed(t, os.WriteFile(stray, []byte("1\t0/1000000\ta test restore\n"), 0o600))
	if out, err := exec.Command("pgbackrest", "--config="+c.primary.cfg.Dir+"/pgbackrest/pgbackrest.conf",
		"--stanza=shop", "archive-push", stray).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	second.restoreCluster(c.primary, model.RestoreTarget{Time: afterOne})
	c.epoch = second.epoch
	c.primary.answers(allRows, "1")
	name := c.primary.ask("select pg_walfile_name(pg_current_wal_lsn())")
	if timeline, err := strconv.ParseUint(name[:8], 16, 32); err != nil || timeline <= strayTimeline {
		t.Errorf("got timeline %d (%v), want one above %d", timeline, err, strayTimeline)
	}
	afterFour := c.insert(4)
	c.insert(5)
	c.prepare()
	c.restores(model.RestoreTarget{Time: abandoned}, "1 2")
	c.restores(model.RestoreTarget{Time: afterFour}, "1 4")
}
