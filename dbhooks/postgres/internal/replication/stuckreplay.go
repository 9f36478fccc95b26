package replication

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

// abandonIfWALMissing gives up rewound or restored data that cannot get the WAL needed for
// consistency: only a previous source had it, or it has been removed.
func (m *Manager) abandonIfWALMissing(ctx context.Context, from string) error {
	st, err := m.data.LoadState()
	if err != nil || st.Rewound == "" {
		return err
	}
	data, err := m.data.Path()
	if err != nil {
		return err
	}
	lacks := "WAL that exists only on " + st.Rewound
	if st.Rewound == from {
		segment := m.lostSegment(ctx, data, from)
		if segment == "" {
			return nil
		}
		lacks = "WAL segment " + segment + ", which is neither in the WAL archive nor on " + from
	}
	_ = datadir.MarkExpendable(data) // otherwise the data stay until an operator removes them
	next := st
	next.Torn, next.Rewound = true, ""
	if err := m.data.ReplaceState(&st, next); err != nil {
		return err
	}
	report.Note(ctx, "stopped the standby, because its recovery needs %s", lacks)
	return errors.Join(fmt.Errorf("recovery needs %s; the server was stopped and requires a new base backup", lacks),
		postmaster.StopOrKill(ctx, data))
}

// lostSegment returns the WAL segment that the server has long been waiting for if the source has
// recycled it, or "".
func (m *Manager) lostSegment(ctx context.Context, data, from string) string {
	// Wait until the last WAL fetch and the server's start, shown by these files' times, are old.
	for _, name := range []string{wal.DirName, "postmaster.opts"} {
		if at, err := fsutil.ModTime(filepath.Join(data, name)); err != nil || time.Since(at) < monitor.StuckAfter {
			return ""
		}
	}
	p, _ := postmaster.Find(data)
	if p == nil {
		return ""
	}
	segment := m.awaitedSegment(data)
	if !wal.IsSegment(segment) || !wal.EndsWith(data, segment) {
		return ""
	}
	c, err := m.dialer.Dial(ctx, from)
	if err != nil {
		return ""
	}
	defer c.Close()
	if removed, err := c.HasRemoved(ctx, segment); err != nil || !removed {
		return ""
	}
	return segment
}

// awaitedSegment returns the WAL segment that recovery needs next, or "" if that is unknown.
func (m *Manager) awaitedSegment(data string) string {
	if _, first, err := control.BackupStart(data, nil); err == nil { // replay has not begun
		return first
	}
	end, err := m.data.EndOfWAL()
	if err != nil {
		return ""
	}
	l, err := wal.Open(filepath.Join(data, wal.DirName))
	if err != nil {
		return ""
	}
	defer l.Close()
	return wal.SegmentName(end.Timeline, end.LSN, l.SegmentSize)
}

// resumeReplayAfter is how long other standbys have to connect before a paused one is needed.
const resumeReplayAfter = 5 * time.Second

// resumeReplayForCommits ends a pg_wal_replay_pause() if commits on the source are waiting for this
// standby, which cannot reconnect while it is paused. At a recovery target, resuming would promote.
func (m *Manager) resumeReplayForCommits(
	ctx context.Context, c *session.Client, in session.Info, s *session.Source,
) error {
	if c == nil || !in.Paused || in.Target != "" || s.Standby || m.settings.ApplyDelay() != nil {
		return nil
	}
	primary, err := s.QueryInfo(ctx)
	if err != nil || !primary.CommitsAwait(m.cfg.Address) {
		return err
	}
	if err := c.Query(ctx, "select pg_wal_replay_resume()", nil); err != nil {
		return err
	}
	report.Note(ctx, "resumed the paused WAL replay, because commits on %s were waiting for this standby", s.Addr)
	return nil
}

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
