package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"ferryman/dbhooks/postgres/internal/wal"
)

// ProbeName has a prefix that pg_basebackup and pg_rewind exclude.
const ProbeName = "pgsql_tmp.ferryman-probe"

// hangsAfter is how long one small write may take before the disk counts as hung.
const hangsAfter = 5 * time.Second

// Probe detects a hung or failing disk, on which a server still answers queries but commits
// nothing. A write through the server would show that too, but would keep an idle database from
// being idle.
type Probe struct {
	mu     sync.Mutex
	dir    string    // directory of the write in progress
	began  time.Time // when that write began
	failed error     // I/O error of the last round
	at     wal.LSN   // end of the WAL at the last check
	moved  time.Time // when at last changed
}

// Run performs a synchronous write in pg_wal and in the data directory. It has no timeout.
func (p *Probe) Run(data string) {
	var failed error
	for _, dir := range []string{filepath.Join(data, "pg_wal"), data} {
		p.mu.Lock()
		p.dir, p.began = dir, time.Now()
		p.mu.Unlock()
		// Only EIO counts: a full disk is reported separately, and the agent may have fewer
		// permissions than the server.
		if err := overwrite(filepath.Join(dir, ProbeName)); errors.Is(err, syscall.EIO) {
			failed = err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dir, p.failed = "", failed
}

func overwrite(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|syscall.O_DSYNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString("Ferryman writes this file to check that the disk works.\n")
	return errors.Join(err, f.Close())
}

// Problem returns what is wrong with the disk of a server whose WAL is flushed up to at, or "".
// While that LSN advances, the disk is only slow.
func (p *Probe) Problem(at wal.LSN, now time.Time) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if at != p.at {
		p.at, p.moved = at, now
	}
	switch {
	case now.Sub(p.moved) < hangsAfter:
	case p.dir != "" && now.Sub(p.began) >= hangsAfter:
		return fmt.Sprintf("the disk is not responding: a write in %s has been pending "+
			"since %s; check the kernel log", p.dir, p.began.UTC().Format("15:04:05 MST"))
	case p.failed != nil:
		return fmt.Sprintf("the disk is failing: %v; check the kernel log", p.failed)
	}
	return ""
}
