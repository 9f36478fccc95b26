package postgres

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
)

// hasData reports whether the directory contains a database.
func hasData(data string) (bool, error) {
	_, err := os.Stat(filepath.Join(data, "global", "pg_control"))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// ended caches the end of the WAL for one state of the control file.
type ended struct {
	mu       sync.Mutex // held while reading WAL, so that concurrent callers share the result
	control  control
	timeline uint32
	at       lsn
}

// held returns the end of the WAL on disk and its timeline history, without querying the server.
// After a crash that means reading all WAL since the last checkpoint, so the result is cached until
// the control file changes or the WAL grows, as it can when backends outlive their postmaster.
func (e *Engine) held(ctx context.Context) (past, error) {
	data, err := e.data(ctx)
	if err != nil {
		return past{}, err
	}
	c, err := readControl(data)
	if errors.Is(err, fs.ErrNotExist) {
		return past{}, errNoData
	}
	if err != nil {
		return past{}, err
	}
	st, err := e.load()
	if err == nil {
		err = st.foreign(c, data)
	}
	if err != nil {
		return past{}, err
	}
	if st.Torn {
		return past{}, errNoData
	}
	l, err := openWAL(filepath.Join(data, walDir))
	if err != nil {
		return past{}, err
	}
	defer l.Close()
	known := &e.ended
	known.mu.Lock()
	defer known.mu.Unlock()
	if _, err := l.next(known.timeline, known.at); known.control != c || err == nil {
		timeline, at, err := l.end(c.timeline, c.checkpoint)
		if err != nil {
			return past{}, err
		}
		known.control, known.timeline, known.at = c, timeline, at
	}
	return past{place{c.system, known.timeline, known.at, nameTimelines(data, known.timeline)},
		branches(data, known.timeline)}, nil
}
