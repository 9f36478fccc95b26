package nativebackup_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/demodb"
	"ferryman/dbhooks/exec"
	"ferryman/dbhooks/nativebackup"
	"ferryman/internal/host/port"
	"ferryman/model"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err, kind error, text string) {
	t.Helper()
	if err == nil || kind != nil && !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got error %v, want %v with %q", err, kind, text)
	}
}

// node is a demodb primary in this process, with a directory repository.
type node struct {
	dbhooks.BackupEngine
	t      *testing.T
	cfg    dbhooks.Config
	engine *demodb.Engine
	client *demodb.Client
	job    dbhooks.BackupJob
	stop   func()
}

func newNode(t *testing.T) *node {
	n := &node{t: t, cfg: dbhooks.Config{Address: port.Free(), Dir: t.TempDir()}}
	n.engine, n.client = demodb.New(n.cfg), demodb.Dial(n.cfg.Address)
	t.Cleanup(func() { must(t, errors.Join(n.engine.Close(), n.client.Close())) })
	n.BackupEngine = nativebackup.For(n.engine, "demodb", n.cfg.Dir)
	n.job.Repository = dbhooks.NewRepository(
		model.Repository{Path: t.TempDir(), Name: "orders", Unencrypted: true}, "orders-1", t.TempDir())
	n.start()
	n.do(model.OpInitialise, 0)
	n.do(model.OpPromote, 1)
	return n
}

func (n *node) start() {
	ctx, cancel := context.WithCancel(context.Background())
	ready, exited := make(chan struct{}), make(chan error, 1)
	cfg := demodb.Config{Dir: n.cfg.Dir, Listen: n.cfg.Address, Log: slog.New(slog.DiscardHandler)}
	go func() { exited <- demodb.Serve(ctx, cfg, func(net.Addr) { close(ready) }) }()
	select {
	case <-ready:
	case err := <-exited:
		n.t.Fatal(err)
	}
	n.stop = sync.OnceFunc(func() {
		cancel()
		must(n.t, errors.Join(<-exited, n.client.Close()))
	})
	n.t.Cleanup(n.stop)
}

func (n *node) do(op model.Op, epoch uint64) {
	n.t.Helper()
	_, err := n.engine.Do(n.t.Context(), op, model.Args{Epoch: epoch})
	must(n.t, err)
}

// backUp sets the key "k" and returns a job for a backup that contains it.
func (n *node) backUp(value string) dbhooks.BackupJob {
	n.t.Helper()
	must(n.t, n.client.Put(n.t.Context(), "k", value))
	id, err := n.CreateBackup(n.t.Context(), n.job)
	must(n.t, err)
	job, catalog := n.job, n.catalog()
	job.Backup = catalog.Backups[catalog.Index(id)]
	return job
}

func (n *node) catalog() model.Catalog {
	n.t.Helper()
	catalog, err := n.ListBackups(n.t.Context(), n.job)
	must(n.t, err)
	return catalog
}

func (n *node) wantValue(want string) {
	n.t.Helper()
	if got, _, err := n.client.Get(n.t.Context(), "k"); err != nil || got != want {
		n.t.Fatalf("got %q, %v; want %q", got, err, want)
	}
}

func (n *node) wantNoCopy() {
	n.t.Helper()
	for _, name := range []string{"ferryman-scratch", "ferryman-restore"} {
		if _, err := os.Stat(filepath.Join(n.cfg.Dir, name)); err == nil {
			n.t.Errorf("%s was left behind", name)
		}
	}
}

func (n *node) object(job dbhooks.BackupJob, name string) string {
	return filepath.Join(n.job.Repository.Path, "orders", "backups", job.Backup.ID, name)
}

func TestLostMountIsNotTakenForANewRepository(t *testing.T) {
	t.Parallel()
	ctx, n := t.Context(), newNode(t)
	n.backUp("old")
	path := n.job.Repository.Path
	n.job.Existed = true
	n.BackupEngine = nativebackup.For(n.engine, "demodb", t.TempDir()) // a node that never saw it
	must(t, errors.Join(os.Rename(path, path+".mounted"), os.Mkdir(path, 0o700)))
	wantError(t, n.PrepareBackups(ctx, n.job), nil, "backups.repository.name")
	_, err := n.CreateBackup(ctx, n.job)
	wantError(t, err, nil, "is empty")

	must(t, errors.Join(os.Remove(path), os.Rename(path+".mounted", path)))
	n.backUp("new")
	n.job.Repository.Name, n.job.Existed = "orders-new", false
	must(t, n.PrepareBackups(ctx, n.job))
}

// A lifecycle rule that deletes what is older than a backup leaves all that older agents need too.
func TestBackupRenewsTheObjectsThatAreWrittenOnce(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.job.Repository.Unencrypted = false
	must(t, os.WriteFile(filepath.Join(n.job.Repository.SecretsDir, dbhooks.EncryptionKeyFile), []byte("correct horse"), 0o600))
	must(t, n.PrepareBackups(t.Context(), n.job))
	objects, _ := filepath.Glob(filepath.Join(n.job.Repository.Path, "orders", "*"))
	if len(objects) != 2 {
		t.Fatalf("got %v, want the key and the owner record", objects)
	}
	for _, name := range objects {
		must(t, os.Chtimes(name, time.Time{}, time.Now().AddDate(-1, 0, 0)))
	}
	n.backUp("new")
	for _, name := range objects {
		if info, err := os.Stat(name); err != nil || time.Since(info.ModTime()) > time.Hour {
			t.Errorf("%s was not renewed (%v)", name, err)
		}
	}
}

func TestRestoreReplacesAndPreservesData(t *testing.T) {
	t.Parallel()
	ctx, n := t.Context(), newNode(t)
	job := n.backUp("old")
	n.backUp("new")
	point, err := n.VerifyBackup(ctx, job)
	if err != nil || point.Backup != job.Backup.ID || point.End.Position != 3 {
		t.Fatalf("verify: got %+v, %v; want position 3", point, err)
	}
	n.wantNoCopy()

	job.Restore, job.Epoch = 7, 2
	_, err = n.RestoreBackup(ctx, job)
	must(t, err)
	_, err = n.ActivateRestore(ctx, job)
	wantError(t, err, nil, "in use by another process")
	n.wantValue("new")

	n.do(model.OpFence, 1)
	n.stop()
	other := job
	other.Restore = 8
	_, err = n.ActivateRestore(ctx, other)
	wantError(t, err, model.ErrInvalid, "no longer in")
	setAside, err := n.ActivateRestore(ctx, job)
	must(t, err)
	if again, err := n.ActivateRestore(ctx, job); err != nil || again != setAside {
		t.Errorf("second activation: got %q, %v; want %q", again, err, setAside)
	}
	if log, err := os.ReadFile(filepath.Join(setAside, "log")); err != nil || !strings.Contains(string(log), "knew") {
		t.Errorf("the preserved log lacks the last write: %q, %v", log, err)
	}
	n.wantNoCopy()
	n.start()
	wantError(t, n.client.Put(ctx, "k", "early"), nil, "not the primary")
	n.do(model.OpPromote, 2)
	n.wantValue("old")
}

func TestDamagedBackupLeavesTheDatabaseAlone(t *testing.T) {
	t.Parallel()
	ctx, n := t.Context(), newNode(t)
	older, job := n.backUp("old"), n.backUp("new")
	must(t, os.Truncate(n.object(job, "log.zst"), 10))
	_, err := n.VerifyBackup(ctx, job)
	wantError(t, err, dbhooks.ErrDamagedBackup, "truncated to 10 of")
	_, err = n.RestoreBackup(ctx, job)
	wantError(t, err, dbhooks.ErrDamagedBackup, "truncated to 10 of")
	_, err = n.ActivateRestore(ctx, job)
	wantError(t, err, model.ErrInvalid, "no longer in")
	n.wantNoCopy()
	n.wantValue("new")

	job.Expired = []model.Backup{older.Backup}
	wantError(t, n.ExpireBackups(ctx, job), nil, "no old backups were removed")
	if got := n.catalog().Backups; len(got) != 2 {
		t.Errorf("got %v, want both backups", got)
	}
}

func TestExpiryRemovesOnlyOlderBackups(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	first, second, third := n.backUp("1"), n.backUp("2"), n.backUp("3")
	second.Expired = []model.Backup{first.Backup, third.Backup}
	must(t, n.ExpireBackups(t.Context(), second))
	if got := n.catalog().Backups; !slices.Equal(got, []model.Backup{second.Backup, third.Backup}) {
		t.Errorf("got %v, want the second and third backup", got)
	}
}

func TestNewClusterTakesTheRepositoryOver(t *testing.T) {
	t.Parallel()
	ctx, old, heir := t.Context(), newNode(t), newNode(t)
	job := old.backUp("kept")
	job.Repository.Cluster, job.TakeOver, job.Epoch = "orders-2", true, 2
	wantError(t, heir.PrepareBackups(ctx, job), model.ErrInvalid, "belongs to another cluster, orders-1")
	_, err := heir.RestoreBackup(ctx, job)
	must(t, err)
	must(t, old.PrepareBackups(ctx, old.job))

	heir.stop()
	_, err = heir.ActivateRestore(ctx, job)
	must(t, errors.Join(err, heir.PrepareBackups(ctx, job)))
	heir.start()
	heir.wantValue("kept")
	_, err = old.CreateBackup(ctx, old.job)
	wantError(t, err, model.ErrInvalid, "belongs to another cluster, orders-2")

	job.Repository.Unencrypted = false
	key := filepath.Join(job.Repository.SecretsDir, dbhooks.EncryptionKeyFile)
	must(t, os.WriteFile(key, []byte("secret\n"), 0o600))
	_, err = heir.ListBackups(ctx, job)
	wantError(t, err, model.ErrInvalid, key)
}

func TestReclaimingARepositoryHidesTheOtherClustersBackups(t *testing.T) {
	t.Parallel()
	ctx, n, drill := t.Context(), newNode(t), newNode(t)
	own := n.backUp("real")
	drill.job = own
	drill.job.Repository.Cluster, drill.job.TakeOver, drill.job.Epoch = "drill", true, 2
	_, err := drill.RestoreBackup(ctx, drill.job)
	must(t, err)
	drill.stop()
	_, err = drill.ActivateRestore(ctx, drill.job)
	must(t, err)
	drill.start()
	drill.do(model.OpPromote, 2)
	fake := drill.backUp("fake")

	job := n.job
	job.Reclaim = "another"
	wantError(t, n.PrepareBackups(ctx, job), model.ErrInvalid, "ferryman backups reclaim drill")
	job.Reclaim = "drill"
	must(t, n.PrepareBackups(ctx, job))
	wantError(t, drill.PrepareBackups(ctx, drill.job), model.ErrInvalid, "orders-1")
	if got := n.catalog().Backups; !slices.Equal(got, []model.Backup{own.Backup}) {
		t.Errorf("got %v, want only the cluster's own backup", got)
	}

	later := n.backUp("later")
	later.Expired = []model.Backup{own.Backup}
	must(t, n.ExpireBackups(ctx, later))
	if _, err := os.Stat(n.object(fake, "")); err == nil {
		t.Error("the drill's backup did not expire")
	}
}

func TestFencedServerIsNotBackedUp(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.do(model.OpFence, 1)
	_, err := n.CreateBackup(t.Context(), n.job)
	wantError(t, err, nil, "may be outdated")
	if got := n.catalog().Backups; len(got) > 0 {
		t.Errorf("got %v, want no backup", got)
	}
}

func TestExecEngineBackupsAreOptIn(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	open := func(traits string) dbhooks.BackupEngine {
		program := filepath.Join(t.TempDir(), "engine")
		must(t, os.WriteFile(program, []byte(`#!/bin/sh -e
case $1 in
traits) echo '`+traits+`' ;;
create-snapshot)
	cp -R "$FERRYMAN_DIR/data" "$FERRYMAN_SNAPSHOT_DIR/"
	echo '{"version": "1.0", "history": "h", "position": 5}' ;;
check-snapshot) grep -q good "$FERRYMAN_SNAPSHOT_DIR/data/table" || { echo bad table >&2; exit 65; } ;;
install-snapshot)
	mv "$FERRYMAN_DIR/data" "$FERRYMAN_DIR/before-$FERRYMAN_EPOCH"
	mv "$FERRYMAN_SNAPSHOT_DIR/data" "$FERRYMAN_DIR/"
	echo '{"setAside": "before"}' ;;
esac`), 0o700))
		e, err := exec.New(ctx, dbhooks.Config{Dir: dir}, program)
		must(t, err)
		return nativebackup.For(e, "exec", filepath.Join(t.TempDir(), "work"))
	}
	if b := open(`{"primaries": 1}`); b != nil {
		t.Fatal("a program without the trait has backups")
	}
	b, table := open(`{"primaries": 1, "snapshots": true}`), filepath.Join(dir, "data", "table")
	job := dbhooks.BackupJob{Epoch: 4, Repository: dbhooks.NewRepository(
		model.Repository{Path: t.TempDir(), Name: "orders", Unencrypted: true}, "orders-1", "")}
	for _, content := range []string{"good", "bad"} {
		must(t, errors.Join(os.MkdirAll(filepath.Dir(table), 0o700), os.WriteFile(table, []byte(content), 0o600)))
		_, err := b.CreateBackup(ctx, job)
		must(t, err)
	}
	catalog, err := b.ListBackups(ctx, job)
	must(t, err)
	job.Backup = catalog.Backups[1]
	_, err = b.VerifyBackup(ctx, job)
	wantError(t, err, dbhooks.ErrDamagedBackup, "bad table")

	job.Backup = catalog.Backups[0]
	point, err := b.RestoreBackup(ctx, job)
	if want := (model.Place{History: "h", Position: 5}); err != nil || point.End != want {
		t.Fatalf("restore: got %+v, %v; want %v", point, err, want)
	}
	if setAside, err := b.ActivateRestore(ctx, job); err != nil || setAside != "before" {
		t.Fatalf("activate: got %q, %v", setAside, err)
	}
	for path, want := range map[string]string{table: "good", filepath.Join(dir, "before-4", "table"): "bad"} {
		if got, err := os.ReadFile(path); err != nil || string(got) != want {
			t.Errorf("%s: got %q, %v; want %q", path, got, err, want)
		}
	}

	must(t, os.Symlink("table", filepath.Join(dir, "data", "link")))
	_, err = b.CreateBackup(ctx, job)
	wantError(t, err, exec.ErrOutput, "data/link is not a regular file")
}
