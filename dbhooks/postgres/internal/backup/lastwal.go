package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/wal"
)

// ArchiveLastWAL archives all the WAL of a demoted primary. PostgreSQL never archives the segment
// with its shutdown checkpoint, without which a cluster that only reads the archive would not reach
// the final position. No server will add to that segment: a promotion begins a new timeline.
func (m *Manager) ArchiveLastWAL(ctx context.Context, r dbhooks.Repository, data string) error {
	err := m.RunJob(ctx, dbhooks.BackupJob{Repository: r}, func(ctx context.Context, j *Job) error {
		if o, err := m.ReadOwner(ctx, r); err != nil || o.Cluster != r.Cluster {
			return err // nil if another cluster has taken over, and needs nothing from here
		}
		last, err := m.data.EndOfWAL()
		if err != nil {
			return err
		}
		l, err := wal.Open(filepath.Join(data, wal.DirName))
		if err != nil {
			return err
		}
		defer l.Close()
		queue := filepath.Join(l.Dir, "archive_status")
		marks := pgbackrest.ReadMarks(m.settings.ArchiveDir())
		hasSecond := fsutil.Exists(m.settings.RepositoryDir(true))
		for _, name := range fsutil.Entries(queue) {
			file, ready := strings.CutSuffix(name, ".ready")
			if !ready || !fsutil.HasAny(l.Dir, file) {
				continue
			}
			if !marks.Has(file) {
				err = j.Tool.Push(ctx, filepath.Join(l.Dir, file))
			}
			if err == nil && !hasSecond { // otherwise the server goes on archiving as a standby
				err = os.Rename(filepath.Join(queue, name), filepath.Join(queue, file+".done"))
			}
			if err != nil {
				return err
			}
		}
		return j.Tool.Push(ctx, filepath.Join(l.Dir, wal.SegmentName(last.Timeline, last.LSN-1, l.SegmentSize)))
	})
	if err != nil {
		return fmt.Errorf("cannot archive the last WAL of the former primary: %w", err)
	}
	return nil
}
