package replication

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/report"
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
	if len(segment) != 24 || !wal.EndsWith(data, segment) {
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
