package datadir

import (
	"errors"
	"io/fs"
	"path/filepath"
	"sync"

	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/wal"
)

// walEndCache caches the end of the WAL for one state of the control file.
type walEndCache struct {
	mu       sync.Mutex // held while reading WAL, so that concurrent callers share the result
	control  control.File
	timeline uint32
	at       wal.LSN
}

// EndOfWAL returns the end of the WAL on disk and its timeline history, without querying the
// server. After a crash that means reading all WAL since the last checkpoint, so the result is
// cached until the control file changes or the WAL grows, as it can when backends outlive their
// postmaster.
func (d *Dir) EndOfWAL() (wal.Lineage, error) {
	data, err := d.Path()
	if err != nil {
		return wal.Lineage{}, err
	}
	c, err := control.Read(data)
	if errors.Is(err, fs.ErrNotExist) {
		return wal.Lineage{}, ErrNoData
	}
	if err != nil {
		return wal.Lineage{}, err
	}
	st, err := d.LoadState()
	if err == nil {
		err = st.CheckSystem(c, data)
	}
	if err != nil {
		return wal.Lineage{}, err
	}
	if st.Torn {
		return wal.Lineage{}, ErrNoData
	}
	l, err := wal.Open(filepath.Join(data, wal.DirName))
	if err != nil {
		return wal.Lineage{}, err
	}
	defer l.Close()
	known := &d.walEnd
	known.mu.Lock()
	defer known.mu.Unlock()
	if _, err := l.Next(known.timeline, known.at); known.control != c || err == nil {
		timeline, at, err := l.End(c.Timeline, c.Checkpoint)
		if err != nil {
			return wal.Lineage{}, err
		}
		known.control, known.timeline, known.at = c, timeline, at
	}
	return wal.Lineage{Position: wal.Position{System: c.System, Timeline: known.timeline, LSN: known.at,
		Names: wal.NameTimelines(data, known.timeline)},
		Ancestors: wal.ReadBranches(data, known.timeline)}, nil
}
