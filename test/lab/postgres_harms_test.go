//go:build lab

package lab

import (
	"fmt"
	"strings"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestPostgreSQLPlannedActionsDoNoHarm tries planned actions on hosts whose faults leave every
// database healthy.
func TestPostgreSQLPlannedActionsDoNoHarm(t *testing.T) {
	s := newPostgresCluster(t)
	s.logUnitsOnFailure(t)
	s.run(t, "n1", "install -d -m 777 /shared/harms")
	s.bootstrapOlderVersion(t, mountBackups+"install -d -o postgres -m 700 /etc/ferryman/backup\n"+
		"echo 'backups: {directories: [/mnt/backups]}' >/etc/ferryman/agent.d/backups.yaml\nferryman setup\n")
	s.setDatabase(t, synchronous)
	rec := lightLoad.Start(t, s.report, "a", harness.Acknowledged, openPostgres)
	s.runLoggingEvents(t,
		scenario{"no replica accepts connections", func(t *testing.T) { s.switchOverBehindFirewalls(t, rec) }},
		scenario{"a reboot loses the backup mount", s.loseMountInTurn},
		scenario{"the primary is powered off with an unlogged table", func(t *testing.T) { s.powerOffWithUnloggedTable(t, rec) }},
	)
	s.primaryOnVolume(t, rec, "n1", moveHomeToVolume)
	rec.Verify(t, s.awaitHealthy(t), postgresReader{})
	s.runLoggingEvents(t, scenario{"the old primary has no space for a restore", s.restoreBesideFullDisk})
}

// mountBackups makes a mount that is not in /etc/fstab.
const mountBackups = "install -d -m 777 /mnt/backups; mount --bind /shared/harms /mnt/backups\n"

func (s postgresCluster) switchOverBehindFirewalls(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	primary, replicas := harness.PrimaryHost(before), harness.Replicas(before)
	for _, host := range replicas {
		s.lab(t, "close", host, "5432")
	}
	s.mustFail(t, primary, "ferryman switchover "+replicas[0], "cannot connect to the database on "+replicas[0])
	s.awaitOutput(t, primary, "review", "cannot connect to the database on "+replicas[1])
	result := s.startOn(t, primary, "ferryman hosts run --reboot never true")
	if reason := s.awaitWait(t, "switchover-candidate"); !strings.Contains(reason, "cannot connect") {
		t.Errorf("the turn waits for another reason: %s", reason)
	}
	if rec.AwaitWrite(t); s.currentReport(t).State.Primary.Epoch != before.State.Primary.Epoch {
		t.Error("the primary has changed")
	}
	s.lab(t, "heal")
	if status, out := result(); status != "0" {
		t.Errorf("the turn failed with exit status %s after the firewalls were opened: %s", status, out)
	}
}

func (s postgresCluster) loseMountInTurn(t *testing.T) {
	s.runBlock(t, "n1", "ferryman backups enable /mnt/backups --yes")
	replicas := harness.Replicas(s.awaitHealthy(t))
	s.startOn(t, replicas[0], "ferryman hosts run --reboot always true")
	if reason := s.awaitWait(t, "hosts-halted"); !strings.Contains(reason, "/mnt/backups") {
		t.Errorf("the halt does not name the repository: %s", reason)
	}
	s.mustFail(t, replicas[1], "ferryman hosts run --reboot always true", replicas[0], "ferryman hosts continue")
	s.run(t, replicas[0], mountBackups+"ferryman hosts continue")
}

func (s postgresCluster) powerOffWithUnloggedTable(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	primary, replica := harness.PrimaryHost(before), harness.Replicas(before)[0]
	s.mustSQL(t, primary, "create unlogged table cache as select 1")
	s.run(t, replica, "ferryman desired set database.parameters.work_mem=8MB --dry-run") // a preflight finds the table
	s.awaitOutput(t, replica, "review", "rollout.primaryUpdate=switchover")
	s.run(t, primary, "systemctl poweroff --no-block")
	if reason := s.awaitWait(t, "failover-postponed"); !strings.Contains(reason, "unlogged") || !strings.Contains(reason, "--primary-is-dead") {
		t.Errorf("the wait lacks the command or its cost: %s", reason)
	}
	s.ferryman(t, replica, "failover --primary-is-dead --accept lost-writes")
	after := s.awaitNewPrimary(t, rec, before)
	s.lab(t, "start", primary)
	s.run(t, primary, mountBackups)
	s.awaitRejoin(t, primary, after)
}

// restoreBesideFullDisk restores on n2 while only the primary n1, whose data are on /volume, could
// confirm commits afterwards. The backup would fit there with the headroom for WAL, and so would
// the replayed data without it.
func (s postgresCluster) restoreBesideFullDisk(t *testing.T) {
	s.ferryman(t, "n1", "desired set nodeSettings.n3.neverSynchronous=true --yes")
	s.awaitBackups(t, "a backup is taken", hasBackup)
	s.mustSQL(t, "n1", "create table restored as select 1 n", "create table wide (filler text)",
		"alter table wide alter filler set storage external",
		"insert into wide select repeat('x', 1 << 20) from generate_series(1, 130)")
	target := s.serverTime(t, "n1")
	s.mustSQL(t, "n1", "insert into restored values (2)", "select pg_switch_wal()")
	size := s.mustSQL(t, "n1", "select sum(pg_tablespace_size(oid)) from pg_tablespace")
	const cloneWAL, headroom = 48 << 20, 128 << 20
	s.run(t, "n1", fmt.Sprintf("fallocate -l $(($(df -B1 --output=avail /volume | tail -1) - %s - %d)) /volume/ballast",
		size, cloneWAL+headroom/2))
	before := s.awaitHealthy(t)

	harness.Slow.Until(t, "the target can be restored", func() error {
		out, err := s.try("n2", "ferryman", "restore", "--dry-run", "--node", "n2", "--to", target)
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	s.ferryman(t, "n2", "restore --yes --no-wait --node n2 --to "+target)
	s.awaitWith(t, harness.Slow, "the restored copy waits for space", func(r model.Report) error {
		waits := fmt.Sprint(r.Decision.Waits)
		if !r.State.Restore.In(model.RestoreReady) || !strings.Contains(waits, "beside its old data") {
			return fmt.Errorf("the restore is %+v, and the waits are %s", r.State.Restore, waits)
		}
		return nil
	})
	s.mustSQL(t, "n1", "insert into restored values (3)")
	if s.currentReport(t).State.Primary.Epoch != before.State.Primary.Epoch {
		t.Error("the primary has changed")
	}

	s.run(t, "n1", fmt.Sprintf("truncate --size=-%d /volume/ballast", headroom))
	s.awaitWith(t, harness.Slow, "the restore is complete", harness.Holds(func(r model.Report) bool {
		return r.State.Restore.In(model.RestoreComplete)
	}))
	s.awaitBackups(t, "a backup follows the restore", func(b *model.BackupState) bool { return b.FullFrom == 0 })
	s.awaitHealthy(t)
	s.mustSQL(t, "n2", "insert into restored values (4)")
	s.awaitSQL(t, "n1", "select array_agg(n order by n) = '{1,4}' from restored")
}
