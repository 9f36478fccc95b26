package postgres_test

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/nativebackup"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

func TestManagedBackupOnReplica(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	c.primary.ask("create extension amcheck")
	c.primary.ask("alter role postgres set default_transaction_isolation = serializable")
	c.primary.ask("alter role postgres set idle_session_timeout = '2s'")
	c.insert(1)

	broken := c.backupJob(replica, true)
	broken.Dial = func(context.Context, string) (io.ReadWriteCloser, error) { return nil, errors.New("no route") }
	_, err := replica.CreateBackup(c.context(), broken)
	failsWith(t, err, "no route")

	full := c.backUp(replica, true)
	c.insert(2)
	incremental := c.backUp(replica, false)
	c.insert(3)
	c.prepare()
	catalog := c.catalog()
	if b := catalog.Backups; len(b) != 2 || b[0].ID != full || b[0].Incremental || b[1].ID != incremental ||
		!b[1].Incremental || b[1].Stored >= b[0].Stored || len(catalog.Ranges) != 1 || catalog.Gap != "" {
		t.Fatalf("got catalog %+v, want %s, %s and one range", catalog, full, incremental)
	}
	point, err := c.verify(replica, incremental)
	if err != nil || point.End.Position <= catalog.Ranges[0].End.Position || point.Time.IsZero() {
		t.Errorf("verification: got %+v, %v; want it to pass %+v", point, err, catalog.Ranges[0].End)
	}
	if left, _ := filepath.Glob(replica.cfg.Dir + "/*.verify"); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
	interrupted := replica.inData("") + ".verify"
	succeed(t, os.Mkdir(interrupted, 0o700), replica.DiscardRestore(c.context(), c.job()))
	if _, err := os.Stat(interrupted); err == nil {
		t.Error("the copy of an interrupted verification was not discarded")
	}
	c.restores(model.RestoreTarget{Backup: full}, "1")
	if raw, err := os.ReadFile(c.files("backup/shop/backup.info")[0]); err != nil || !strings.HasPrefix(string(raw), "Salted__") {
		t.Errorf("backup.info is not encrypted (%v)", err)
	}
}

func TestManagedBackupReportsWrongKeyOnReplica(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	c.repository.SecretsDir = writeKey(t, "battery staple")
	c.addReplica().untilWithUpkeep("the wrong key is reported", func(in model.Instance) bool {
		return strings.Contains(strings.Join(in.Warnings, "; "), "cannot decrypt")
	})
}

// A restore replaces the data, and a second one undoes it.
func TestManagedBackupRestoresCluster(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	old, replica := c.primary, c.addReplica()
	c.backUp(c.primary, true)
	awaitNextSecond()
	first := c.insert(1)
	c.insert(2)
	position := c.primary.until("it has a position", func(in model.Instance) bool { return in.Position > 0 }).Position
	third := c.insert(3)
	c.backUp(c.primary, false) // which the restore will leave on an abandoned timeline
	c.prepare()
	c.restores(model.RestoreTarget{Position: position}, "1 2")

	aside := c.restoreCluster(replica, model.RestoreTarget{Time: first})
	c.primary.answers(allRows, "1")
	fileHas(t, aside+"/PG_VERSION", "")
	old.must(model.OpClone, model.Args{Epoch: c.epoch, From: replica.cfg.Address, Force: true})
	old.start()
	old.followAt(c.epoch, replica)
	fourth := c.insert(4)
	c.insert(5)
	c.prepare()
	if catalog := c.catalog(); len(catalog.Ranges) != 2 || catalog.Gap == "" {
		t.Errorf("got catalog %+v, want two ranges and a request for a backup", catalog)
	}
	c.restores(model.RestoreTarget{Time: fourth}, "1 4")

	c.restoreCluster(c.primary, model.RestoreTarget{Time: third})
	c.primary.answers(allRows, "1 2 3")
	c.backUp(c.primary, false)
	c.insert(6)
	c.prepare()
	c.restores(model.RestoreTarget{}, "1 2 3 6")
}

func TestManagedBackupRestoreReportsWhatTheWALHasAdded(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	c.backUp(c.primary, true)
	c.primary.ask("create table large (t char(1000)); insert into large select '' from generate_series(1, 20000)")
	c.prepare()
	job := c.job()
	job.Restore = 1
	point, err := c.primary.RestoreBackup(c.context(), job)
	succeed(t, err)
	if backup := c.catalog().Backups[0].Size; point.Size < backup+16<<20 || point.Size > backup+32<<20 {
		t.Errorf("got %s, want the backup's %s and a table of 22 MiB", point.Size.Human(), backup.Human())
	}
}

// Situation: the primary is destroyed while WAL waits for the archive.
func TestManagedBackupFailoverLeavesNoGap(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	c.backUp(c.primary, true)
	reconnect := c.cutOff()
	for k := range 3 {
		c.insert(k)
		c.switchSegment()
	}
	c.insert(3)
	c.failOver(replica)
	reconnect()
	c.insert(4)
	c.prepare()
	if catalog := c.catalog(); len(catalog.Ranges) != 1 || catalog.Gap != "" {
		t.Errorf("got catalog %+v, want one range and no gap", catalog)
	}
	c.restores(model.RestoreTarget{}, "0 1 2 3 4")

	// A restore also works without the owner record, which lists the cluster's timelines. A cluster
	// can be lost before it has recorded its timeline, or may not be managed by Ferryman.
	succeed(t, os.Remove(c.files("ferryman/shop/owner.json")[0]))
	c.restores(model.RestoreTarget{}, "0 1 2 3 4")
}

// PostgreSQL only logs that it could not queue a segment, and retries when it recycles the file.
func TestManagedBackupArchivesSegmentsThatWereNotQueued(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	c.backUp(c.primary, true)
	c.insert(1)
	c.primary.awaitAnswer(c.switchSegment(), "select last_archived_wal from pg_stat_archiver")

	queue := filepath.Join(c.primary.ask("show data_directory"), "pg_wal", "archive_status")
	succeed(t, os.Chmod(queue, 0o500))
	for _, k := range []int{2, 3} {
		c.insert(k)
		c.switchSegment()
	}
	c.primary.untilWithUpkeep("the WAL is reported as unarchived", func(in model.Instance) bool {
		return in.Archive != nil && in.Archive.Pending > 0
	})
	succeed(t, os.Chmod(queue, 0o700))
	c.insert(4)
	c.primary.tendTwice()
	c.prepare()
	c.restores(model.RestoreTarget{}, "1 2 3 4")
}

// The repository is down until the unarchived WAL reaches its size limit.
func TestManagedBackupOutageOfRepository(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, map[string]string{"ferryman.max_unarchived_wal": "40MiB"})
	c.backUp(c.primary, true)
	awaitNextSecond()
	before := c.insert(1)
	c.prepare()
	c.primary.untilWithUpkeep("archiving is up to date", func(in model.Instance) bool {
		return in.Archive != nil && in.Archive.Through.After(before) && in.Archive.Error == ""
	})
	reconnect := c.cutOff()
	during := c.insert(2)
	c.switchSegment()
	a := c.primary.untilWithUpkeep("the failure is reported", func(in model.Instance) bool {
		return in.Archive != nil && in.Archive.Error != ""
	}).Archive
	if a.Pending != 16<<20 || a.FullIn <= 0 || a.Through.After(during) || !a.Dropped.IsZero() {
		t.Errorf("got %+v, want one pending segment and the time left", a)
	}
	for k := range 3 {
		c.insert(3 + k)
		c.switchSegment()
	}
	c.primary.untilWithUpkeep("WAL is discarded", func(in model.Instance) bool {
		return !in.Archive.Dropped.IsZero() && in.Archive.Pending <= 40<<20
	})
	reconnect()
	c.prepare()
	if gap := c.catalog().Gap; !strings.Contains(gap, "is missing") {
		t.Errorf("got gap %q, want a missing segment", gap)
	}
	_, err := c.restoreInto(model.RestoreTarget{})
	failsAs(t, err, model.ErrInvalid, "is missing")

	warning := c.primary.cfg.Dir + "/ferryman-archive-gap"
	succeed(t, os.WriteFile(warning, []byte(c.switchSegment()+"\n"), 0o600))
	c.backUp(c.primary, false)
	c.catalog()
	if _, err := os.Stat(warning); err == nil {
		t.Error("the warning about a gap outlasts the next backup")
	}
	if catalog := c.catalog(); len(catalog.Ranges) != 2 || catalog.Gap != "" {
		t.Errorf("got catalog %+v, want two ranges and no open gap", catalog)
	}
	_, err = c.restoreInto(model.RestoreTarget{Time: during})
	failsAs(t, err, model.ErrInvalid, "has a gap")
	c.restores(model.RestoreTarget{Time: before}, "1")
}

// Situation: the repository is down until the free space falls below the reserve, and then returns.
func TestManagedBackupStopsWritesInsteadOfDiscardingWAL(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	c.backUp(c.primary, true)
	awaitNextSecond()
	free, _, err := hostfs.Space(c.primary.cfg.Dir)
	succeed(t, err)
	c.primary.SetReserve(model.Bytes(free + free/2))
	c.prepare()
	reconnect := c.cutOff()
	for k := range 3 {
		c.insert(k)
		c.switchSegment()
	}
	in := c.primary.untilWithUpkeep("writes stop, or WAL is discarded", func(in model.Instance) bool {
		return in.Archive != nil && !in.Archive.Dropped.IsZero() || in.ReadOnly != "" && !c.primary.acknowledged(patience)
	})
	if !in.Archive.Dropped.IsZero() || !in.AtLimit || !in.Healthy || in.Refuses != "" {
		t.Fatalf("got %+v with %+v; want a read-only primary that keeps its role and its WAL", in, in.Archive)
	}
	reconnect()
	c.primary.untilWithUpkeep("writes resume", func(in model.Instance) bool {
		return in.ReadOnly == "" && c.primary.acknowledged(patience)
	})
	c.prepare()
	if gap := c.catalog().Gap; gap != "" {
		t.Errorf("got gap %q, want none", gap)
	}
	c.restores(model.RestoreTarget{}, "0 1 2")
}

// Situation: the repository is down until the disk is nearly full, although writes are stopped.
func TestManagedBackupDiscardedWALLeavesTheDisk(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, map[string]string{
		"checkpoint_timeout": "1d", "max_wal_size": "100GB", "wal_keep_size": "0",
	})
	c.backUp(c.primary, true)
	c.primary.SetReserve(1 << 50)
	c.prepare()
	reconnect := c.cutOff()
	var segments []string
	for k := range 3 {
		c.insert(k)
		segments = append(segments, c.switchSegment())
	}
	c.primary.untilWithUpkeep("the discarded WAL is removed", func(in model.Instance) bool {
		_, err := os.Stat(c.primary.inData("pg_wal/" + segments[0]))
		return err != nil && in.Archive != nil && !in.Archive.Dropped.IsZero()
	})
	reconnect()
	c.prepare()
	if gap := c.catalog().Gap; !strings.Contains(gap, segments[0]+" is missing") {
		t.Errorf("got gap %q, want segment %s", gap, segments[0])
	}
}

// Situation: an operator promotes a copy and lets it archive into the production repository.
func TestManagedBackupIgnoresStrayTimeline(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	c.backUp(c.primary, true)
	c.insert(1)
	c.prepare()
	dir, err := c.restoreInto(model.RestoreTarget{})
	succeed(t, err)
	got := c.askCopy(dir, "insert into kv values (99); select current_setting('archive_mode'), pg_switch_wal() is null")
	if !strings.HasSuffix(got, "off|f") || len(c.files("archive/shop/*/00000003*")) > 0 {
		t.Fatalf("the side copy archives: %s", got)
	}
	c.archiveTimelineOf(dir)
	c.insert(2)
	c.prepare()
	c.restores(model.RestoreTarget{}, "1 2")

	replica.restartWith(c.parameters)
	replica.followAt(c.epoch, c.primary)
	c.insert(3)
	c.failOver(replica)
	c.insert(4)
	c.prepare()
	c.restores(model.RestoreTarget{}, "1 2 3 4")
}

// The checkpoint after a promotion is spread out, and pg_control shows the old timeline until it
// ends. A backup can begin before the agent has forced that checkpoint.
func TestManagedBackupRightAfterPromotion(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	next, replica := c.addReplica(), c.addReplica()
	c.primary.ask("create table dirty as select generate_series(1, 200000)")
	c.insert(1)
	c.failOver(next)
	replica.followAt(c.epoch, next)
	if timeline := next.ask("select timeline_id from pg_control_checkpoint()"); timeline != "2" {
		t.Fatalf("pg_control is on timeline %s already, so the test would prove nothing", timeline)
	}
	c.backUp(replica, true)
}

// Situation: a restored copy is promoted to a timeline number that the cluster already uses, and
// overwrites the cluster's history file in the archive.
func TestManagedBackupWithHistoryFileOfACopy(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	c.backUp(c.primary, true)
	c.insert(1)
	c.prepare()
	dir, err := c.restoreInto(model.RestoreTarget{})
	succeed(t, err)
	c.insert(2)
	c.switchSegment()
	c.insert(3)
	c.prepare()
	c.failOver(replica)
	target := model.RestoreTarget{Time: c.insert(4)}
	c.insert(5)
	c.prepare()

	c.askCopy(dir, "insert into kv values (99)")
	c.archiveTimelineOf(dir)
	if c.catalog().Gap == "" {
		t.Error("no gap is reported")
	}
	_, err = c.restoreInto(target)
	failsAs(t, err, model.ErrInvalid, "")
	c.prepare()
	c.restores(target, "1 2 3 4")
}

// archiveTimelineOf archives the history file and the first segment of the timeline of the restored
// copy in dir.
func (c *backupCluster) archiveTimelineOf(dir string) {
	c.t.Helper()
	stray, _ := filepath.Glob(dir + "/pg_wal/00000003*")
	for _, path := range stray[:2] {
		out, err := exec.Command("pgbackrest", "--config="+c.primary.cfg.Dir+"/pgbackrest/pgbackrest.conf",
			"--stanza=shop", "archive-push", path).CombinedOutput()
		if err != nil {
			c.t.Fatalf("%v: %s", err, out)
		}
	}
}

// Situation: a replica is promoted while it cannot read the repository, and chooses a timeline
// number under which a restored copy has already archived WAL.
func TestManagedBackupWithTimelineOfACopy(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	c.backUp(c.primary, true)
	c.insert(1)
	c.prepare()
	copied := c.addReplica()
	copied.awaitAnswer("1", allRows)
	copied.ask("select pg_promote()")
	copied.ask("insert into kv values (99)")
	copied.ask("select pg_switch_wal()")
	copied.awaitAnswer("t", "select coalesce(last_archived_wal ~ '^00000003[0-9A-F]{16}$', false) from pg_stat_archiver")
	copied.stopImmediately()

	c.insert(2)
	reconnect := c.cutOff()
	former := c.primary
	c.failOver(replica)
	reconnect()
	c.insert(3)
	c.primary.tendTwice()
	failsWith(t, c.primary.PrepareBackups(c.context(), c.job()), "run `ferryman switchover`")
	if gap := c.catalog().Gap; !strings.Contains(gap, "timeline 3 was written by another server") {
		t.Errorf("got gap %q, want one before the current timeline", gap)
	}
	_, err := c.restoreInto(model.RestoreTarget{})
	failsAs(t, err, model.ErrInvalid, "cannot restore to the latest point")

	former.rejoins(model.OpClone, c.primary, c.epoch)
	c.failOver(former)
	c.insert(4)
	// Remove the record of the last failure, or the node would not try the repository for a minute.
	succeed(t, os.RemoveAll(c.primary.cfg.Dir+"/pgbackrest/archive-unreachable"))
	c.primary.tendTwice() // queues the rejected segment, which later rounds skip
	c.primary.awaitAnswer("0", "select count(*) from pg_ls_archive_statusdir() where name ~ 'ready$'")
	c.primary.untilWithUpkeep("it reports the saved segment", warnsOfRejectedWAL)
	c.prepare()
	before := c.catalog()
	if before.Gap == "" || len(before.Ranges) != 1 {
		t.Fatalf("got ranges %v and gap %q, want one range that ends at a gap", before.Ranges, before.Gap)
	}
	c.restores(model.RestoreTarget{Time: before.Ranges[0].To}, "1")
	c.backUp(c.primary, true)
	c.prepare()
	c.restores(model.RestoreTarget{}, "1 2 3 4")
}

// Situations: the target lies in an idle period, and all hosts are lost right after a backup.
func TestManagedBackupOfIdleDatabase(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	c.insert(1)
	c.backUp(c.primary, true)
	awaitNextSecond()
	idle := model.RestoreTarget{Time: time.Now()}
	_, err := c.restoreInto(idle)
	failsAs(t, err, model.ErrInvalid, "the latest restorable time is")
	c.prepare()
	c.restores(idle, "1")
	c.restores(model.RestoreTarget{Time: c.catalog().Ranges[0].To}, "1")

	c.insert(2)
	c.backUp(c.primary, false)
	lost := *c
	c.primary.stopImmediately()

	// A new cluster, with another password, replaces its empty initial database with the backup and
	// becomes the repository's owner.
	c.repository.Cluster, c.epoch = "shop-2", 0
	n := newInstance(t, server(t), nil)
	n.cfg.Username = "agent"
	n.replaceEngine()
	c.configure(n).start()
	job := c.job()
	job.Restore, job.TakeOver = 1, true
	_, err = n.RestoreBackup(c.context(), job)
	succeed(t, err)
	n.stopWith(syscall.SIGINT)
	if aside, err := n.ActivateRestore(c.context(), job); err != nil || aside != "" {
		t.Fatalf("activation: got %q, %v; want nothing preserved", aside, err)
	}
	n.start()
	if in := n.until("it has data", func(in model.Instance) bool { return in.Initialised }); in.Adoption != nil || in.Writable {
		t.Errorf("got %+v, want a read-only server that needs no adoption", in)
	}
	n.promoteAt(1)
	c.primary, c.epoch = n, 1
	c.insert(3)
	c.prepare()
	c.restores(model.RestoreTarget{}, "1 2 3")

	lost.primary.start()
	lost.primary.promoteAt(1)
	failsAs(t, lost.primary.PrepareBackups(c.context(), lost.job()), model.ErrInvalid, "belongs to another cluster, shop-2")
	lost.insert(9)
	lost.switchSegment()
	lost.primary.untilWithUpkeep("the former owner cannot archive", func(in model.Instance) bool {
		return in.Archive != nil && strings.Contains(in.Archive.Error, "belongs to another cluster")
	})
}

// A restore fails with a clear error if the storage fails during recovery, if an object is damaged,
// or if the key, the path or the target is wrong.
func TestManagedBackupRejectsBadInput(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	id := c.backUp(c.primary, true)
	c.insert(1)
	middle := c.switchSegment()
	c.insert(2)
	c.prepare()
	restore := func(change func(*dbhooks.BackupJob)) error {
		job := c.job()
		change(&job)
		_, err := c.primary.RestoreBackup(c.context(), job)
		if left, _ := filepath.Glob(c.primary.cfg.Dir + "/*.restore"); err != nil && len(left) > 0 {
			t.Errorf("left behind: %v", left)
		}
		return err
	}
	unchanged := func(*dbhooks.BackupJob) {}

	err := restore(func(j *dbhooks.BackupJob) { j.Repository.SecretsDir = writeKey(t, "battery staple") })
	failsAs(t, err, model.ErrInvalid, "cannot decrypt")
	failsWith(t, restore(func(j *dbhooks.BackupJob) { j.Repository.Path += "/unmounted" }), "does not exist")
	err = restore(func(j *dbhooks.BackupJob) { j.Target.Time = time.Now().Add(-time.Hour) })
	failsAs(t, err, model.ErrInvalid, "the earliest restorable time is")
	failsAs(t, restore(func(j *dbhooks.BackupJob) { j.Dir = c.primary.inData("") }), model.ErrInvalid, "is not empty")
	c.primary.SetReserve(1 << 60)
	failsWith(t, restore(unchanged), "free some space")
	c.primary.SetReserve(0)

	segment := c.segmentFile(middle)
	succeed(t, os.Chmod(segment, 0))
	err = restore(unchanged)
	if failsWith(t, err, "Permission denied"); errors.Is(err, dbhooks.ErrDamagedBackup) {
		t.Errorf("a storage error counts as damage: %v", err)
	}
	succeed(t, os.Chmod(segment, 0o600), os.Rename(segment, segment+".moved"))
	_, err = c.verify(c.primary, id)
	failsWith(t, err, middle+" is missing")
	succeed(t, os.Rename(segment+".moved", segment), os.Truncate(segment, 100))
	_, err = c.verify(c.primary, id)
	failsAs(t, err, dbhooks.ErrDamagedBackup, middle)
	succeed(t, os.Truncate(c.files("backup/shop/" + id + "/bundle/1")[0], 1000))
	failsAs(t, restore(unchanged), model.ErrInvalid, middle+" in the archive is damaged")
	failsAs(t, restore(func(j *dbhooks.BackupJob) { j.Target.Backup = id }), dbhooks.ErrDamagedBackup, "pgbackrest restore")

	other := *c
	other.repository.Cluster = "shop-2"
	other.bootstrap(newInstance(t, server(t), nil))
	failsAs(t, other.primary.PrepareBackups(c.context(), other.job()), model.ErrInvalid, "belongs to another cluster, shop-1")
	succeed(t, os.Remove(c.files("ferryman/shop/owner.json")[0]))
	failsAs(t, other.primary.PrepareBackups(c.context(), other.job()), model.ErrInvalid, "holds another database")
	c.prepare() // takes over a stanza without an owner
	c.primary.answers(allRows, "1 2")
}

func TestManagedBackupVerificationFindsCorruption(t *testing.T) {
	t.Parallel()
	for _, checksums := range []string{"on", "off"} {
		t.Run("checksums "+checksums, func(t *testing.T) {
			t.Parallel()
			c := newBackupCluster(t, nil)
			c.bootstrap(newInstance(t, server(t), map[string]string{"data_checksums": checksums}))
			c.prepare()
			c.primary.ask("insert into kv select generate_series(1, 1000)")
			relation := c.primary.ask("select pg_relation_filepath('kv')")
			intact := c.backUp(c.primary, true)

			c.parameters["max_connections"] = "200" // which replay must cope with
			c.primary.restartWith(c.parameters)
			c.primary.promoteAt(1)
			c.prepare()
			_, err := c.verify(c.primary, intact)
			succeed(t, err)

			f, err := os.OpenFile(c.primary.inData(relation), os.O_WRONLY, 0)
			succeed(t, err)
			_, err = f.WriteAt([]byte(strings.Repeat("\x00\xff", 8)), 8192+8)
			succeed(t, err, f.Close())
			_, err = c.verify(c.primary, c.backUp(c.primary, true))
			failsAs(t, err, dbhooks.ErrDamagedBackup, relation)
		})
	}
}

func TestManagedBackupExpiry(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	c.backUp(c.primary, true)
	c.insert(1)
	old := c.switchSegment()
	c.backUp(c.primary, false)
	kept := []string{c.backUp(c.primary, true)}
	awaitNextSecond()
	between := c.insert(2)
	c.insert(3)
	kept = append(kept, c.backUp(c.primary, true))
	job, all := c.job(), c.catalog().Backups
	job.Expired, job.Backup = all[:2], all[2]
	for range 2 {
		succeed(t, c.primary.ExpireBackups(c.context(), job))
	}
	var ids []string
	for _, b := range c.catalog().Backups {
		ids = append(ids, b.ID)
	}
	if left := c.files("archive/shop/*/*/" + old + "-*"); !slices.Equal(ids, kept) || len(left) > 0 {
		t.Errorf("got backups %q and old WAL %q, want %q and none", ids, left, kept)
	}
	c.restores(model.RestoreTarget{Time: between}, "1 2")
}

// The backups that a cluster has found in its repository keep all of their WAL.
func TestManagedBackupExpirySparesEarlierBackups(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	kept := []string{c.backUp(c.primary, true)}
	awaitNextSecond()
	early := c.insert(1)
	c.insert(2)
	c.switchSegment()
	c.backUp(c.primary, true)
	c.insert(3)
	old := c.switchSegment()
	c.backUp(c.primary, false)
	kept = append(kept, c.backUp(c.primary, true))
	awaitNextSecond()
	late := c.insert(4)
	c.insert(5)
	c.switchSegment()
	c.primary.archived()
	job, all := c.job(), c.catalog().Backups
	job.Expired, job.Backup = all[1:3], all[3]
	for range 2 {
		succeed(t, c.primary.ExpireBackups(c.context(), job))
	}
	var ids []string
	catalog := c.catalog()
	for _, b := range catalog.Backups {
		ids = append(ids, b.ID)
	}
	if left := c.files("archive/shop/*/*/" + old + "-*"); !slices.Equal(ids, kept) || len(left) > 0 || catalog.Gap != "" {
		t.Errorf("got backups %q, old WAL %q and the gap %q, want %q and neither", ids, left, catalog.Gap, kept)
	}
	c.restores(model.RestoreTarget{Time: early}, "1")
	c.restores(model.RestoreTarget{Time: late}, "1 2 3 4")
}

func TestManagedBackupWithTablespaces(t *testing.T) {
	t.Parallel()
	c := newBackupCluster(t, nil)
	c.bootstrap(onDisks(t, map[string]string{}))
	c.prepare()
	first := c.backUp(c.primary, true)
	awaitNextSecond()
	c.primary.ask("create table plain as select 1 k")
	early := time.Now()
	c.primary.ask("insert into plain values (2)")
	justBefore := time.Now()
	c.primary.addTablespace()
	created := time.Now()
	c.primary.ask("insert into plain values (3)")
	c.prepare()
	_, err := c.verify(c.primary, first)
	failsWith(t, err, "would overwrite its live files")
	if gap := c.catalog().Gap; !strings.Contains(gap, "tablespace") {
		t.Errorf("got gap %q, want a request for a backup of the tablespace", gap)
	}
	second := c.backUp(c.primary, false)
	awaitNextSecond()
	before := time.Now()
	c.primary.ask("delete from spaced")
	c.prepare()
	_, err = c.verify(c.primary, second)
	succeed(t, err)
	besideLiveFiles := func(at time.Time) (string, error) {
		job := c.job()
		job.Target.Time, job.Dir = at, filepath.Join(shortTempDir(t), "copy")
		_, err := c.primary.RestoreBackup(c.context(), job)
		return job.Dir, err
	}
	for at, want := range map[time.Time]string{early: "1", justBefore: "2"} {
		dir, err := besideLiveFiles(at)
		succeed(t, err)
		if got := c.askCopy(dir, "select count(*) from plain"); got != want {
			t.Errorf("a restore to before CREATE TABLESPACE: got %s rows, want %s", got, want)
		}
	}
	_, err = besideLiveFiles(created)
	failsWith(t, err, "would overwrite its live files")
	_, err = c.catalog().Base(model.RestoreTarget{Time: created}, true)
	failsWith(t, err, "a new tablespace had no backup") // it is not listed
	dir, err := c.restoreInto(model.RestoreTarget{Time: before})
	succeed(t, err)
	const count = "select count(*) from spaced"
	if got := c.askCopy(dir+"/data", count); got != "1000" {
		t.Errorf("side copy: got %s rows, want 1000", got)
	}
	c.primary.answers(count, "0")
	c.restoreCluster(c.primary, model.RestoreTarget{Time: before})
	c.primary.answers(count, "1000")
	c.backUp(c.primary, true) // beside the preserved data
	_, err = c.catalog().Base(model.RestoreTarget{Time: created}, true)
	failsWith(t, err, "a new tablespace had no backup") // although the restore has made a new link
}

func TestManagedBackupIsTurnedOnAndOff(t *testing.T) {
	t.Parallel()
	c := newBackupCluster(t, nil)
	c.primary = newInstance(t, server(t), nil).bootstrap()
	n := c.primary
	n.UseStores(nativebackup.OpenStore)
	n.answers("select current_setting('archive_mode') || current_setting('archive_timeout')", "off0")

	unusable := c.repository
	unusable.SecretsDir = t.TempDir()
	missing, readOnly := c.repository, c.repository
	missing.Path, readOnly.Path = c.repository.Path+"/typo", "/usr"
	for want, repository := range map[string]dbhooks.Repository{
		dbhooks.EncryptionKeyFile: unusable, "does not exist": missing, "cannot write to": readOnly, "": c.repository,
	} {
		n.setCluster(dbhooks.ClusterInfo{Backups: &repository, Epoch: 1})
		got := strings.Join(n.must(model.OpPreflight, model.Args{Parameters: c.parameters}).Blockers, "; ")
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("got blockers %q, want %q", got, want)
		}
		if err := n.CheckRepository(c.context(), repository); (err == nil) != (want == "") {
			t.Errorf("a change of the repository: got %v, want %q", err, want)
		}
	}
	// A new replica is configured without a preflight, and must start while the repository is out.
	n.setCluster(dbhooks.ClusterInfo{Backups: &missing, Epoch: 1})
	n.must(model.OpConfigure, model.Args{Parameters: c.parameters})
	n.setCluster(dbhooks.ClusterInfo{Backups: &c.repository})
	if r := n.must(model.OpConfigure, model.Args{Parameters: c.parameters}); !r.RestartNeeded {
		t.Error("archive_mode was turned on without a restart")
	}
	n.restartWith(c.parameters)
	n.promoteAt(1)
	c.prepare()

	n.ask("alter system set archive_command = 'true'")
	n.ask("select pg_reload_conf()")
	n.awaitAnswer("true", "show archive_command")
	failsWith(t, n.PrepareBackups(c.context(), c.job()), "its own archive_command")
	n.ask("alter system reset archive_command")

	n.setCluster(dbhooks.ClusterInfo{})
	n.must(model.OpConfigure, model.Args{})
	n.ask("create table kv (k int)")
	segment := c.switchSegment()
	n.awaitAnswer(segment, "select last_archived_wal from pg_stat_archiver")
	if files := c.files("archive/shop/*/*/" + segment + "-*"); len(files) > 0 {
		t.Errorf("archived after backups were turned off: %v", files)
	}
	n.restartWith(nil)
	n.promoteAt(1)
	n.answers("show archive_mode", "off")
	if _, err := os.Stat(n.cfg.Dir + "/pgbackrest"); err == nil {
		t.Error("pgBackRest's files remain")
	}
}

// A former primary can archive the segment in which its timeline ended long after the switchover.
func TestManagedBackupLateLastSegmentSplitsNoRange(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	a, b := c.primary, c.addReplica()
	c.backUp(a, true)
	awaitNextSecond()
	c.insert(1)
	timeline := a.ask(currentTimeline)
	switchTo := func(next *instance) {
		next.tendTwice()
		c.primary.switchOver(next, c.epoch)
		c.primary, c.epoch = next, c.epoch+1
		c.prepare()
	}
	switchTo(b)
	c.insert(2)
	last := a.ask("select max(name) from pg_ls_waldir() where name ~ '^" + timeline + "[0-9A-F]{16}$' " +
		"and right(name, 16) <= (select min(right(name, 16)) from pg_ls_waldir() " +
		"where length(name) = 24 and left(name, 8) > '" + timeline + "')")
	switchTo(a)
	c.insert(3)
	a.plantFiles("", "pg_wal/archive_status/"+last+".ready")
	c.switchSegment()
	a.archived()
	c.segmentFile(last)
	if ranges := c.catalog().Ranges; len(ranges) != 1 {
		t.Errorf("got ranges %+v, want one", ranges)
	}
}

// The restore stops before the failover. Its history file still names the failover's timeline as
// the parent, but at an LSN from before that timeline began.
func TestManagedBackupAfterRestoreToBeforeAFailover(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	c.backUp(c.primary, true)
	awaitNextSecond()
	target := model.RestoreTarget{Time: c.insert(0)}
	for k := range 6 {
		c.insert(1 + k)
		c.switchSegment()
	}
	c.failOver(replica)
	c.insert(7)
	c.prepare()

	c.restoreCluster(c.primary, target)
	c.insert(8)
	c.prepare()
	c.restores(model.RestoreTarget{}, "0 8")
	c.backUp(c.primary, true)
	if gap := c.catalog().Gap; gap != "" {
		t.Errorf("got the gap %q after a new backup", gap)
	}
}

func TestReplicaReportsADirectoryThatIsNotMounted(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	for _, tt := range []struct {
		path string
		used bool
		want string
	}{
		{t.TempDir(), false, ""},
		{t.TempDir(), true, "mount"},
		{t.TempDir() + "/missing", true, "mount"},
		{c.repository.Path, true, ""},
	} {
		cluster := dbhooks.ClusterInfo{Backups: new(c.repository)}
		if cluster.Backups.Path = tt.path; tt.used {
			cluster.UsedDirectories = []string{tt.path}
		}
		replica.setCluster(cluster)
		replica.MakeRepositoriesDue()
		replica.tendTwice()
		in, err := replica.Status(t.Context())
		succeed(t, err)
		_, cause, warned := strings.Cut(strings.Join(in.Warnings, "\n"), "could not archive WAL")
		if warned != (tt.want != "") || !strings.Contains(cause, tt.want) {
			t.Errorf("%+v: got the warnings %q", tt, in.Warnings)
		}
	}
}
