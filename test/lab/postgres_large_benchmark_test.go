//go:build lab

package lab

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// largeBenchmark measures recoveries on disks that have no room for a second copy.
type largeBenchmark struct {
	*fullDiskTest
	total int // rows
}

const rowsPerBatch = 100_000 // about 100 MB

// TestLargeRecoveryBenchmark compares a restore with a script of pgBackRest's commands, and counts
// the bytes of an interrupted clone. FERRYMAN_BENCH_GB is the size of the database.
func TestLargeRecoveryBenchmark(t *testing.T) {
	size, err := strconv.Atoi(os.Getenv("FERRYMAN_BENCH_GB"))
	if err != nil {
		t.Fatal("FERRYMAN_BENCH_GB:", err)
	}
	b := largeBenchmark{&fullDiskTest{majorTest: newMajorTest(t)}, 9 * size * rowsPerBatch}
	b.bootstrapOlderVersion(t, b.desiredStateScript(`, parameters: {max_wal_size: 256MB, wal_keep_size: 16MB, pgbackrest.repo1-block: "y"}`)+
		"sed -i 's/ durability: required,//' /etc/ferryman/desired.yaml\n"+aptInstall+`pgbackrest; install -d -o postgres -g postgres -m 700 /shared/backups
		echo 'backups: {directories: [/shared/backups]}' >/etc/ferryman/agent.d/backups.yaml; ferryman setup
	`)
	primary := harness.PrimaryHost(b.awaitHealthy(t))
	b.mustSQL(t, primary, "create table big (n int primary key, changes int, pad bytea) with (fillfactor = 90, autovacuum_enabled = off)")
	for from := 0; from < b.total; from += rowsPerBatch {
		b.mustSQL(t, primary, fmt.Sprintf(`insert into big select %d + n, 0, substring(r from n * 480 + 1 for 480) || repeat('x', 480)::bytea
			from (select pg_read_binary_file('/dev/urandom', 0, 480 * %[2]d) r offset 0) random, generate_series(0, %[2]d - 1) n`,
			from, rowsPerBatch), "vacuum freeze big")
	}
	b.editDesired(t, func(d *model.Document) {
		d.Backups = &model.BackupPolicy{Repository: model.Repository{Path: "/shared/backups", Unencrypted: true}, VerifyEvery: model.Never}
	})
	changes := [][2]string{
		{"clustered", fmt.Sprintf("n < %d", rowsPerBatch)},
		{"scattered", fmt.Sprintf("n = any (array(select generate_series(0, %d, %d)))", b.total, b.total/12_500)}, // 100 MB of pages
	}
	for _, change := range changes {
		b.restore(t, change[0], change[1])
	}
	b.interruptClone(t)
	primary = harness.PrimaryHost(b.awaitBackup(t))
	b.runOnEach(t, "systemctl stop ferryman ferryman-guard; systemctl mask --runtime "+instance)
	for _, change := range changes {
		b.restoreByScript(t, primary, change[0], change[1])
	}
}

func (b largeBenchmark) awaitBackup(t *testing.T) model.Report {
	t.Helper()
	return b.awaitWith(t, harness.Wait{Timeout: time.Hour, Interval: time.Second}, "a backup is complete", harness.Holds(func(r model.Report) bool {
		backups := r.State.Backups
		_, unsettled := settledVersion(r)
		return backups != nil && hasBackup(backups) && backups.FullFrom == 0 && unsettled == nil
	}))
}

// largeChecksum reads only the beginning of each value, to save time.
const largeChecksum = "select count(*) || ':' || sum(changes) || ':' || sum(hashtext(encode(substring(pad for 8), 'hex')) # n) from big"

// damage changes 100 MB, and then deletes rows. It returns the time before that, and its checksum.
func (b largeBenchmark) damage(t *testing.T, primary, where string) (target, rows string) {
	t.Helper()
	rows = b.mustSQL(t, primary, "update big set changes = changes + 1 where "+where, largeChecksum)
	target = b.serverTime(t, primary)
	b.mustSQL(t, primary, "delete from big where n < 1000", "select pg_switch_wal()")
	b.awaitSQL(t, primary, "select count(*) = 0 from pg_ls_archive_statusdir() where name like '%.ready'")
	b.onAll(t, "cd /; "+asPostgres+"psql -Xqc checkpoint")
	return target, rows
}

func (b largeBenchmark) checkRows(t *testing.T, want string) {
	t.Helper()
	for _, host := range labHosts {
		if got := b.mustSQL(t, host, largeChecksum); got != want {
			t.Errorf("%s has the rows %s, want %s", host, got, want)
		}
	}
}

func dropCaches(t *testing.T) {
	t.Helper()
	unix.Sync()
	if err := os.WriteFile("/proc/sys/vm/drop_caches", []byte("1"), 0); err != nil {
		t.Fatal(err)
	}
}

// diskBytes returns how much has been read from and written to the disk of a directory.
func (b largeBenchmark) diskBytes(t *testing.T, host, dir string) (all model.Bytes) {
	t.Helper()
	stat := strings.Fields(b.run(t, host, "cat /sys/dev/block/$(mountpoint -d "+dir+")/stat"))
	for _, i := range []int{2, 6} {
		sectors, err := strconv.ParseInt(stat[i], 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		all += model.Bytes(sectors * 512)
	}
	return all
}

// measure logs the time, the write downtime and the bytes of each disk until run returns.
func (b largeBenchmark) measure(t *testing.T, what string, run func()) {
	t.Helper()
	read := func() (all []model.Bytes) {
		for _, host := range labHosts {
			all = append(all, b.diskBytes(t, host, "/var/lib/postgresql"))
		}
		return append(all, b.diskBytes(t, "n1", "/shared"))
	}
	dropCaches(t)
	before, began := read(), time.Now()
	downtime := watchWrites(t.Context())
	run()
	took, text, total := time.Since(began), "", model.Bytes(0)
	unix.Sync()
	for i, now := range read() {
		text, total = text+" "+(now-before[i]).Human(), total+now-before[i]
	}
	t.Logf("figure: %s: %.1f s, no writes for %.1f s, %s (the hosts and the repository:%s)", what, took.Seconds(),
		downtime().Seconds(), total.Human(), text)
}

// watchWrites commits on the primary until stop, which returns the longest time without a commit.
func watchWrites(ctx context.Context) (stop func() time.Duration) {
	var longest time.Duration
	var writer sync.WaitGroup
	done := make(chan struct{})
	writer.Go(func() {
		pace := time.NewTicker(100 * time.Millisecond)
		defer pace.Stop()
		for last := time.Now(); ctx.Err() == nil; <-pace.C {
			conn, err := connectTo(ctx, "read-write", labHosts...)
			if err != nil {
				continue
			}
			if _, err = conn.Exec(ctx, "select pg_logical_emit_message(true, 'probe', '')"); err == nil {
				longest, last = max(longest, time.Since(last)), time.Now()
			}
			_ = conn.Close(ctx)
			select {
			case <-done:
				return
			default:
			}
		}
	})
	return func() time.Duration {
		close(done)
		writer.Wait()
		return longest
	}
}

func (b largeBenchmark) restore(t *testing.T, name, where string) {
	before := b.awaitBackup(t)
	primary := harness.PrimaryHost(before)
	t.Logf("figure: the backup has %s in %s", before.State.Backups.Catalog.Newest().Size.Human(), before.State.Backups.Catalog.Newest().Stored.Human())
	target, rows := b.damage(t, primary, where)
	began := time.Now()
	b.measure(t, "restore after a "+name+" change", func() {
		b.ferryman(t, primary, "restore --yes --no-wait --to "+target)
		b.awaitWith(t, harness.Wait{Timeout: time.Hour, Interval: 250 * time.Millisecond}, "a replica could take over", harness.Holds(func(r model.Report) bool {
			return r.State.Primary.Epoch > before.State.Primary.Epoch && !r.State.Restore.Open() && r.State.Primary.SyncReplicas > 0
		}))
	})
	b.logSteps(t, began, time.Now())
	t.Log(eventsBetween(before, b.awaitBackup(t)))
	b.checkRows(t, rows)
	b.removePreservedData(t)
}

func (b largeBenchmark) interruptClone(t *testing.T) {
	r := b.awaitBackup(t)
	host, primary := harness.Replicas(r)[0], harness.PrimaryHost(r)
	b.run(t, host, "systemctl stop ferryman "+instance+"; find /var/lib/postgresql/15/main -mindepth 1 -delete")
	dropCaches(t)
	repository, source := b.diskBytes(t, host, "/shared"), b.diskBytes(t, primary, "/var/lib/postgresql")
	backup := r.State.Backups.Catalog.Newest()
	b.run(t, host, fmt.Sprintf(`systemctl start ferryman
		until [ "$(du -sB1 /var/lib/postgresql/15/main.delta 2>/dev/null | cut -f1)" -gt %d ] 2>/dev/null; do sleep 0.1; done
		systemctl kill -s KILL ferryman`, int64(backup.Size)*8/10))
	dropCaches(t)
	b.awaitWith(t, slowCopy, host+" streams", harness.Holds(func(r model.Report) bool { return instanceOn(r, host).Streaming }))
	t.Logf("figure: a clone that is interrupted at 80%%: %s from a backup of %s, and %s on the primary's disk",
		(b.diskBytes(t, host, "/shared") - repository).Human(), backup.Stored.Human(), (b.diskBytes(t, primary, "/var/lib/postgresql") - source).Human())
}

// restoreByScript stops all servers, restores the primary in place, takes an incremental backup,
// and restores both replicas from that.
func (b largeBenchmark) restoreByScript(t *testing.T, primary, name, where string) {
	const data = pgHome + "/main"
	const backrest = "pgbackrest --config=" + pgHome + "/pgbackrest/pgbackrest.conf --stanza=orders "
	const postgres = "cd /; " + asPostgres + "env PGPASSWORD='" + ownerPassword + "' PGHOST=localhost "
	const start = postgres + pgBin + "pg_ctl -t 3600 -D " + data + " -l /var/tmp/script.log -o '-c config_file=/var/tmp/script.conf' start\n"
	for _, host := range labHosts {
		b.put(t, host, map[string]string{"/var/tmp/script.hba": "local all all trust\nhost all,replication all all trust\n",
			"/var/tmp/script.conf": "listen_addresses = '*'\nhba_file = '/var/tmp/script.hba'\nident_file = '/dev/null'\nmax_wal_size = 256MB\n" +
				"archive_mode = on\narchive_command = '" + backrest + "archive-push %p'\n" +
				"primary_conninfo = 'host=" + primary + " user=postgres'\n" +
				b.mustSQL(t, host, "select string_agg(name || ' = ' || setting, E'\\n') from pg_settings where name in "+
					"('max_connections', 'max_wal_senders', 'max_worker_processes', 'max_locks_per_transaction', 'max_prepared_transactions')") + "\n"})
		b.run(t, host, "chmod a+r /var/tmp/script.*")
	}
	target, rows := b.damage(t, primary, where)
	target = strings.NewReplacer("T", " ", "Z", "+00").Replace(target)
	b.measure(t, "script after a "+name+" change", func() {
		b.onAll(t, postgres+pgBin+"pg_ctl -D "+data+" -m fast stop")
		b.run(t, primary, postgres+backrest+"--delta --type=time --target-action=promote --target-timeline=current --target='"+target+"' restore\n"+start+
			"until "+postgres+"psql -XAtc 'select pg_is_in_recovery()' | grep -q f; do sleep 0.1; done\n"+postgres+backrest+"--type=incr backup")
		b.onEach(t, postgres+backrest+"--delta --type=standby restore\n"+start, without(labHosts, primary)...)
		b.awaitSQL(t, primary, "select count(*) > 0 from pg_stat_replication where state = 'streaming'")
	})
	b.checkRows(t, rows)
}
