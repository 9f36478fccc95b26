package postgres_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"ferryman/dbhooks"
	"ferryman/model"
)

// noRoom is a reserve that leaves no room for a second copy.
const noRoom = 1 << 50

// fill makes the database larger than the WAL that a clone or a rewind would have to fetch.
func (c *backupCluster) fill() {
	c.primary.ask("create table filler as select n, repeat('x', 1000) from generate_series(1, 100000) n")
	c.primary.ask("checkpoint")
}

// reclone replaces the data of n as the agent would.
func (c *backupCluster) reclone(n *instance, args model.CopyArgs) (model.Result, error) {
	return n.try(model.OpClone, model.Args{Epoch: c.epoch, From: c.primary.cfg.Address, Force: true, Copy: &args})
}

func (c *backupCluster) rejoin(n *instance, rows string) {
	c.t.Helper()
	<-n.ended
	n.start()
	n.followAt(c.epoch, c.primary)
	n.awaitAnswer(rows, allRows)
}

func notes(r model.Result, text string) bool {
	return slices.ContainsFunc(r.Notes, func(note string) bool { return strings.Contains(note, text) })
}

func TestManagedBackupIsTheSourceOfClones(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	c.fill()
	c.backUp(c.primary, true)
	c.insert(1)
	c.primary.ask("alter system set work_mem = '7MB'")

	result, err := c.reclone(replica, model.CopyArgs{InPlace: true})
	succeed(t, err)
	fileHas(t, filepath.Join(replica.cfg.Dir, "ferryman-clone.log"), "is restoring backup")
	fileHas(t, result.SetAside+"/PG_VERSION", "") // there is room, so the permission is not used
	c.rejoin(replica, "1")
	replica.answers("show work_mem", "7MB")

	replica.SetReserve(noRoom)
	c.insert(2)
	if result, err = c.reclone(replica, model.CopyArgs{InPlace: true}); err != nil || result.SetAside != "" || !notes(result, "overwrote") {
		t.Fatalf("got %+v, %v; want the data to be overwritten", result, err)
	}
	replica.SetReserve(0)
	c.rejoin(replica, "1 2")
}

func TestManagedBackupOverwritesOwnWritesOnlyWithConsent(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	stray := c.addReplica()
	c.fill()
	c.backUp(c.primary, true)
	c.insert(1)
	stray.awaitAnswer("1", allRows)
	stray.promoteAt(2)
	stray.ask("insert into kv values (99)")
	stray.must(model.OpFence, model.Args{Epoch: 2})
	<-stray.ended
	c.epoch = 3
	stray.SetReserve(noRoom)

	// The disk really has room, so a clone that may not overwrite goes into the reserve.
	result, err := c.reclone(stray, model.CopyArgs{InPlace: true})
	if succeed(t, err); result.SetAside == "" || notes(result, "overwrote") {
		t.Fatalf("got %+v, want the data to be preserved", result)
	}
	c.rejoin(stray, "1")
	stray.promoteAt(4)
	stray.ask("insert into kv values (99)")
	stray.must(model.OpFence, model.Args{Epoch: 4})
	<-stray.ended
	c.epoch = 5
	result, err = c.reclone(stray, model.CopyArgs{InPlace: true, Consent: model.ConsentTo(model.CostLostWrites)})
	if succeed(t, err); !notes(result, "overwrote") {
		t.Errorf("got %+v, want the data to be overwritten", result)
	}
}

func TestManagedBackupOverwritesUnloggedRowsOnlyWithConsent(t *testing.T) {
	t.Parallel()
	for name, consent := range map[string]model.Consent{
		"lost writes": model.ConsentTo(model.CostLostWrites), "unreplicated data": model.ConsentTo(model.CostUnreplicatedData),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startBackupCluster(t, nil)
			c.fill()
			old, restoring := c.primary, c.addReplica()
			c.backUp(c.primary, true)
			awaitNextSecond()
			target := c.insert(1)
			c.primary.ask("create unlogged table scratch as select 1")
			c.insert(2)
			c.prepare()
			c.restoreCluster(restoring, model.RestoreTarget{Time: target})
			old.SetReserve(noRoom)
			result, err := c.reclone(old, model.CopyArgs{InPlace: true, AfterRestore: true, Consent: consent})
			if succeed(t, err); (result.SetAside == "") != consent.Covers(model.CostUnreplicatedData) {
				t.Errorf("got %+v", result)
			}
			old.SetReserve(0)
			c.rejoin(old, "1")
		})
	}
}

func TestManagedBackupStoresChangedBlocksByDefault(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	c.fill()
	c.primary.ask("vacuum freeze filler")
	c.backUp(c.primary, true)
	awaitNextSecond()
	c.primary.ask("update filler set n = 0 where n = 50000")
	id := c.backUp(c.primary, false)
	version, err := exec.Command("pgbackrest", "version").Output()
	succeed(t, err)
	want := c.primary.ask("select current_setting('server_version_num')::int >= 160000") == "t" && string(version) >= "pgBackRest 2.51"
	backups := c.catalog().Backups
	if full, next := backups[0], backups[c.catalog().Index(id)]; (next.Stored < full.Stored/20) != want {
		t.Errorf("the backups store %s and %s; want only changed blocks in the second: %t", full.Stored.Human(), next.Stored.Human(), want)
	}
}

func TestManagedBackupRestoreRewindsTheOtherNodes(t *testing.T) {
	t.Parallel()
	for name, unlogged := range map[string]bool{"logged": false, "unlogged rows are preserved": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startBackupCluster(t, nil)
			c.fill()
			old, restoring, other := c.primary, c.addReplica(), c.addReplica()
			c.backUp(c.primary, true)
			awaitNextSecond()
			target := c.insert(1)
			c.insert(2)
			c.prepare()
			if unlogged {
				c.primary.ask("create unlogged table scratch as select 1")
			}
			last := c.insert(3) // which no archived segment has
			c.insert(4)
			other.awaitAnswer("1 2 3 4", allRows)
			c.restoreCluster(restoring, model.RestoreTarget{Time: target})
			for _, n := range []*instance{other, old} {
				result, err := c.reclone(n, model.CopyArgs{InPlace: true, AfterRestore: true})
				succeed(t, err)
				if keeps := unlogged && n == old; notes(result, "rewound") == keeps || (result.SetAside != "") != keeps {
					t.Errorf("got %+v, want the data to be preserved: %t", result, keeps)
				}
				c.rejoin(n, "1")
			}
			c.restores(model.RestoreTarget{Time: last}, "1 2 3")
		})
	}
}

// No check of the repository follows a promotion during a restore.
func TestManagedBackupKeepsWritesOfAPrimaryPromotedDuringARestore(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	c.fill()
	restoring, promoted := c.addReplica(), c.addReplica()
	c.backUp(c.primary, true)
	awaitNextSecond()
	target := c.insert(1)
	c.insert(2)
	c.prepare()
	c.failOver(promoted)
	last := c.insert(3)
	c.insert(4)
	c.restoreCluster(restoring, model.RestoreTarget{Time: target})
	if result, err := c.reclone(promoted, model.CopyArgs{InPlace: true, AfterRestore: true}); err != nil || !notes(result, "rewound") {
		t.Errorf("got %+v, %v; want a rewind", result, err)
	}
	c.rejoin(promoted, "1")
	c.restores(model.RestoreTarget{Time: last}, "1 2 3")
	c.restores(model.RestoreTarget{Time: target}, "1")
}

func TestManagedBackupOverwritesAReplicaWhoseDiskIsFull(t *testing.T) {
	t.Parallel()
	if server(t); !canMount(t) {
		return
	}
	c := startBackupCluster(t, nil)
	c.fill()
	replica := newInstance(t, server(t), nil)
	disk := filepath.Dir(replica.cfg.Dir)
	succeed(t, syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=500m"))
	t.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) })
	c.configure(replica).rejoins(model.OpClone, c.primary, c.epoch)
	c.backUp(c.primary, true)
	c.insert(1)
	replica.awaitAnswer("1", allRows)
	var space syscall.Statfs_t
	succeed(t, syscall.Statfs(disk, &space))
	succeed(t, os.WriteFile(replica.inData("pg_wal/backlog"), make([]byte, int64(space.Bavail)*space.Bsize-10<<20), 0o600))
	if result, err := c.reclone(replica, model.CopyArgs{InPlace: true}); err != nil || !notes(result, "overwrote") {
		t.Fatalf("got %+v, %v; want the data to be overwritten", result, err)
	}
	c.rejoin(replica, "1")
}

func TestManagedBackupIsRestoredInPlace(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	c.backUp(c.primary, true)
	awaitNextSecond()
	target := c.insert(1)
	c.insert(2)
	c.prepare()
	replica.stopWith(syscall.SIGINT)
	replica.SetReserve(noRoom)
	job := c.job()
	job.Target, job.Restore, job.Primary = model.RestoreTarget{Time: target}, 1, c.primary.cfg.Address
	if _, err := replica.RestoreBackup(c.context(), job); !errors.Is(err, dbhooks.ErrNoRoom) {
		t.Fatalf("without permission: got %v, want a lack of room", err)
	}
	job.InPlace = true
	for range 2 { // the second attempt finds a finished copy
		_, err := replica.RestoreBackup(c.context(), job)
		succeed(t, err)
	}
	if in, _ := replica.Status(c.context()); in.Initialised {
		t.Error("the node reports a database before the copy is activated")
	}
	c.primary.must(model.OpFence, model.Args{Epoch: c.epoch})
	job.Epoch = c.epoch + 1
	if aside, err := replica.ActivateRestore(c.context(), job); err != nil || aside != "" {
		t.Fatalf("got %q, %v; want nothing to be preserved", aside, err)
	}
	replica.SetReserve(0)
	replica.start()
	replica.promoteAt(job.Epoch)
	replica.answers(allRows, "1")
}

func TestManagedBackupIsCheckedWithoutARestore(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	job := c.job()
	job.Backup.ID = c.backUp(c.primary, true)
	succeed(t, c.primary.CheckBackup(c.context(), job))
	bundle := c.files("backup/shop/" + job.Backup.ID + "/bundle/1")[0]
	content, err := os.ReadFile(bundle)
	succeed(t, err)
	content[len(content)/2] ^= 0xff
	succeed(t, os.WriteFile(bundle, content, 0o600))
	if err := c.primary.CheckBackup(c.context(), job); !errors.Is(err, dbhooks.ErrDamagedBackup) {
		t.Errorf("got %v, want the backup to be damaged", err)
	}
}

func TestManagedBackupExpiryKeepsPinnedBackups(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	c.insert(1)
	pinned := c.backUp(c.primary, true)
	c.insert(2)
	old := c.switchSegment()
	c.backUp(c.primary, false)
	c.backUp(c.primary, true)
	newest := c.backUp(c.primary, true)
	job, all := c.job(), c.catalog().Backups
	job.Expired, job.Backup, job.Pinned = all[1:3], all[3], []string{pinned}
	for range 2 {
		succeed(t, c.primary.ExpireBackups(c.context(), job))
	}
	catalog := c.catalog()
	if left := c.files("archive/shop/*/*/" + old + "-*"); len(catalog.Backups) != 2 || catalog.Index(newest) != 1 || len(left) > 0 || catalog.Gap != "" {
		t.Errorf("got %+v and the old WAL %q, want two backups and none", catalog, left)
	}
	c.restores(model.RestoreTarget{Backup: pinned}, "1")
}

func TestManagedBackupStandbyClusterFollowsARestore(t *testing.T) {
	t.Parallel()
	for want, streams := range map[string]bool{"rewound": true, "overwrote": false} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			source := startBackupCluster(t, nil)
			source.fill()
			source.backUp(source.primary, true)
			archive := source.repository
			archive.Cluster = "shop-2"
			remote := dbhooks.StandbySource{Repository: &archive}
			if streams {
				remote.Addresses = []string{source.primary.cfg.Address}
			}
			n := newInstance(t, server(t), nil)
			s := startStandbySite(t, n, remote)
			awaitNextSecond()
			target := source.insert(1)
			source.insert(2)
			s.archives(source)

			source.restoreCluster(source.primary, model.RestoreTarget{Time: target})
			source.insert(3)
			source.backUp(source.primary, true)
			n.untilWithUpkeep("it has diverged", func(in model.Instance) bool { n.StallRemote(); return in.Diverged })
			if !streams {
				n.SetReserve(noRoom)
			}
			if result := n.copyRemote(true); !notes(result, want) || result.SetAside != "" {
				t.Errorf("got %+v, want the note %q and nothing preserved", result, want)
			}
			n.SetReserve(0)
			n.untilWithUpkeep("it is healthy", func(in model.Instance) bool { return in.Healthy })
			n.awaitAnswer("1 3", allRows)
			s.prepare()
			source.insert(4)
			s.archives(source)
			source.primary.answers("select count(*) from pg_replication_slots", "0")
		})
	}
}
