// Package nativebackup turns a dbhooks.Snapshotter into a dbhooks.BackupEngine, by keeping its
// files in a backupstore repository. The engines do not import it, so that the S3 client is linked
// only where backups run.
package nativebackup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/backupstore"
	"ferryman/model"
)

const (
	// scratchName is the directory for one backup or verification.
	scratchName = "ferryman-scratch"
	// abandonedAfter is how long an unfinished backup is kept. It exceeds any plausible difference
	// between the hosts' clocks.
	abandonedAfter = time.Hour
	// abortTimeout limits the cleanup after a failed upload, which also runs after a cancellation.
	abortTimeout = 5 * time.Second
)

// For returns the backup engine for e, or nil if e supports no backups. name is the engine's name,
// which a repository records. workDir receives temporary files, and must be on the file system of
// the data if the engine installs a restored copy by renaming it.
func For(e dbhooks.Engine, name, workDir string) dbhooks.BackupEngine {
	if user, ok := e.(storeUser); ok {
		user.UseStores(OpenStore)
	}
	switch e := e.(type) {
	case dbhooks.BackupEngine:
		return e
	case dbhooks.Snapshotter:
		if traits, ok := e.SnapshotTraits(); ok {
			return &backups{engine: e, traits: traits, name: name, workDir: workDir}
		}
	}
	return nil
}

type backups struct {
	engine  dbhooks.Snapshotter
	traits  model.BackupTraits
	name    string
	workDir string
}

func (b *backups) BackupTraits() model.BackupTraits { return b.traits }

func (b *backups) PrepareBackups(ctx context.Context, job dbhooks.BackupJob) error {
	access := backupstore.Write
	if job.TakeOver && job.Second { // ActivateRestore takes over the first repository
		access = backupstore.TakeOver
	}
	return b.withRepository(ctx, job, access, func(*backupstore.Repository) error { return nil })
}

// ListBackups includes a backup with missing objects. A restore then fails with the cause, instead
// of silently using older data.
func (b *backups) ListBackups(ctx context.Context, job dbhooks.BackupJob) (catalog model.Catalog, err error) {
	err = b.withRepository(ctx, job, backupstore.Read, func(repo *backupstore.Repository) error {
		entries, err := repo.List(ctx)
		for _, entry := range entries {
			if entry.Damage != nil {
				job.Notef("%v", entry.Damage)
			}
			if len(entry.Files) > 0 && !entry.Disowned {
				catalog.Backups = append(catalog.Backups, describe(entry.Manifest))
			}
		}
		return err
	})
	return catalog, err
}

func describe(m backupstore.Manifest) model.Backup {
	size, stored := m.Sizes()
	return model.Backup{
		ID: m.ID, Began: m.Began, Ended: m.Ended, Version: m.Version,
		End:  model.Place{History: m.History, Position: m.Position},
		Size: model.Bytes(size), Stored: model.Bytes(stored),
	}
}

func (b *backups) CreateBackup(ctx context.Context, job dbhooks.BackupJob) (id string, err error) {
	if job.Dir, err = b.emptyDir(scratchName); err != nil {
		return "", err
	}
	defer os.RemoveAll(job.Dir) // the next call reports a failure
	err = b.withRepository(ctx, job, backupstore.Write, func(repo *backupstore.Repository) error {
		// Only one backup runs at a time, so any unfinished ones were abandoned. A failed cleanup
		// must not prevent the backup, because a write-once bucket forbids deletion.
		if err := repo.CleanUp(ctx, time.Now().Add(-abandonedAfter)); err != nil {
			job.Notef("%v", err)
		}
		upload := repo.Begin()
		if id, err = b.upload(ctx, job, upload); err != nil {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
			defer cancel()
			_ = upload.Abort(ctx) // a later backup removes what is left
		} else if err := errors.Join(repo.Renew(ctx), repo.UpdateIndex(ctx)); err != nil {
			job.Notef("%v", err)
		}
		return err
	})
	return id, err
}

func (b *backups) upload(ctx context.Context, job dbhooks.BackupJob, upload *backupstore.Upload) (string, error) {
	progress := &meter{job: job, work: model.Work{What: "is uploading a backup"}}
	snapshot, err := b.engine.CreateSnapshot(ctx, job, func(name string, size int64, content io.Reader) error {
		return upload.Add(ctx, name, size, io.TeeReader(content, progress))
	})
	if err != nil {
		return "", err
	}
	m, err := upload.Commit(ctx, backupstore.Origin{
		Version: snapshot.Version, History: snapshot.End.History, Position: snapshot.End.Position,
	})
	return m.ID, err
}

// ServeBackup implements dbhooks.BackupServer for an engine whose snapshots span several nodes.
func (b *backups) ServeBackup(ctx context.Context, job dbhooks.BackupJob, stream io.ReadWriter) error {
	server, ok := b.engine.(dbhooks.BackupServer)
	if !ok {
		return fmt.Errorf("sending data to another node for its backup is %w by this engine", model.ErrUnsupported)
	}
	return server.ServeBackup(ctx, job, stream)
}

func (b *backups) VerifyBackup(ctx context.Context, job dbhooks.BackupJob) (_ model.RestorePoint, err error) {
	if job.Dir, err = b.emptyDir(scratchName); err != nil {
		return model.RestorePoint{}, err
	}
	defer os.RemoveAll(job.Dir)
	return b.downloadAndCheck(ctx, job)
}

// ExpireBackups also removes older backups that are not in the catalog because they are disowned or
// their manifests are damaged.
func (b *backups) ExpireBackups(ctx context.Context, job dbhooks.BackupJob) error {
	return b.withRepository(ctx, job, backupstore.Write, func(repo *backupstore.Repository) error {
		entries, err := repo.List(ctx)
		if err != nil {
			return err
		}
		kept := slices.IndexFunc(entries, func(e backupstore.Entry) bool { return e.ID == job.Backup.ID })
		if kept < 0 {
			return fmt.Errorf("no old backups were removed, because backup %s, which should be retained, is missing",
				job.Backup.ID)
		}
		if err := entries[kept].Damage; err != nil {
			return fmt.Errorf("no old backups were removed, because %w", err)
		}
		for i, entry := range entries[:kept] {
			expired := slices.ContainsFunc(job.Expired, func(b model.Backup) bool { return b.ID == entry.ID })
			if expired || entry.Disowned || len(entry.Files) == 0 && entry.ID < job.Backup.ID {
				if err := repo.Remove(ctx, entry.ID); err != nil {
					return err
				}
				job.Report(model.Work{What: "is removing expired backups", Done: model.Bytes(i + 1)})
			}
		}
		return nil
	})
}

// emptyDir creates a directory in workDir, replacing what an interrupted call has left there.
func (b *backups) emptyDir(name string) (string, error) {
	dir := filepath.Join(b.workDir, name)
	return dir, errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700))
}

// meter reports the bytes that pass through it.
type meter struct {
	job  dbhooks.BackupJob
	work model.Work
}

func (m *meter) add(n int64) {
	m.work.Done += model.Bytes(n)
	m.job.Report(m.work)
}

func (m *meter) Write(p []byte) (int, error) {
	m.add(int64(len(p)))
	return len(p), nil
}
