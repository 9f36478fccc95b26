package postgres

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
)

// discardIncompleteRecord stops a standby and clears the length of the unfinished record at fork,
// where the primary's timeline begins. A restart alone is not enough: the server would read the
// record again, and request its continuation from an LSN that the primary has not reached.
func (e *Engine) discardIncompleteRecord(ctx context.Context, data string, fork lsn) error {
	if err := end(ctx, data); err != nil {
		return err
	}
	note(ctx, "stopped the standby to discard an incomplete WAL record at LSN %s", fork)
	own, err := e.held(ctx)
	if err != nil || own.at != fork { // a complete record is never touched
		return err
	}
	l, err := openWAL(filepath.Join(data, walDir))
	if err != nil {
		return err
	}
	defer l.Close()
	if uint64(fork)%l.page == 0 {
		fork += lsn(l.head(fork))
	}
	f, err := os.OpenFile(filepath.Join(l.dir, segmentName(own.timeline, fork, l.segment)), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(make([]byte, 4), int64(uint64(fork)%l.segment))
	return errors.Join(err, f.Sync(), f.Close())
}

// waitsAtFork reports whether a standby has replayed exactly up to a timeline switch of its source
// and waits for more WAL although the source has some.
func (in info) waitsAtFork(source past) bool {
	return in.idle() && source.at > in.Replayed &&
		slices.ContainsFunc(source.before, func(b branch) bool { return b.end == in.Replayed })
}
