package dbhooks

import (
	"context"
	"io"

	"ferryman/model"
)

// Snapshotter is implemented by engines whose backup is a set of files. The agent builds a
// [BackupEngine] on it, and takes care of the repository, compression, encryption and scratch
// directories. The rules of BackupEngine apply. In every call, job.Dir is a directory that the
// agent creates and removes.
type Snapshotter interface {
	// SnapshotTraits describes the backups. It returns false if this engine instance has none.
	SnapshotTraits() (model.BackupTraits, bool)

	// CreateSnapshot passes each file of a consistent snapshot to add, one at a time. job.Dir is
	// empty, and can hold temporary files.
	CreateSnapshot(ctx context.Context, job BackupJob, add AddFile) (Snapshot, error)

	// CheckSnapshot proves that the database can load the files in job.Dir, and leaves them as they
	// are. It fails with ErrDamagedBackup if they are at fault.
	CheckSnapshot(ctx context.Context, job BackupJob) error

	// InstallSnapshot is BackupEngine.ActivateRestore for the checked files in job.Dir. It may move
	// them, but must then complete its work when it is called again after an interruption.
	InstallSnapshot(ctx context.Context, job BackupJob) (setAside string, err error)
}

// AddFile stores one file of a snapshot. name is a relative path, and size may be an estimate.
type AddFile func(name string, size int64, content io.Reader) error

// Snapshot describes the data in a snapshot.
type Snapshot struct {
	Version string
	// End is the position of the data, if it is known.
	End model.Place
}

// Restored returns the marker of an instance whose data were replaced from a backup at epoch. The
// instance follows no primary. A fence stays unless the epoch is newer.
func (m Marker) Restored(epoch uint64) Marker {
	return Marker{Epoch: max(m.Epoch, epoch), Fenced: m.Fenced && m.Epoch >= epoch}
}
