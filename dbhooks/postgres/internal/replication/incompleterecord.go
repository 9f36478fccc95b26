package replication

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/wal"
)

// discardIncompleteRecord stops a standby and clears the length of the unfinished record at fork,
// where the primary's timeline begins. A restart alone is not enough: the server would read the
// record again, and request its continuation from an LSN that the primary has not reached.
func (m *Manager) discardIncompleteRecord(ctx context.Context, data string, fork wal.LSN) error {
	if err := postmaster.FastShutdown(ctx, data); err != nil {
		return err
	}
	report.Note(ctx, "stopped the standby to discard an incomplete WAL record at LSN %s", fork)
	own, err := m.data.EndOfWAL()
	if err != nil || own.LSN != fork { // a complete record is never touched
		return err
	}
	l, err := wal.Open(filepath.Join(data, wal.DirName))
	if err != nil {
		return err
	}
	defer l.Close()
	if uint64(fork)%l.PageSize == 0 {
		fork += wal.LSN(l.HeaderSize(fork))
	}
	f, err := os.OpenFile(filepath.Join(l.Dir, wal.SegmentName(own.Timeline, fork, l.SegmentSize)), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(make([]byte, 4), int64(uint64(fork)%l.SegmentSize))
	return errors.Join(err, f.Sync(), f.Close())
}
