package postgres

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"
)

// probeName begins as those files do that pg_basebackup and pg_rewind leave out.
const probeName = "pgsql_tmp.ferryman-probe"

// hangsAfter is how long a disk may take over one small write.
const hangsAfter = 5 * time.Second

// probe detects a hung or failing disk, on which a server still answers queries but commits
// nothing. A write through the server would show that too, but would keep an idle database from
// being idle.
type probe struct {
	mu     sync.Mutex
	dir    string    // where a write is under way
	began  time.Time // and since when
	failed error     // of the last round
	at     lsn       // where the WAL ended at the last look
	moved  time.Time // and since when it does
}

// try writes durably beside the data and beside the WAL. It takes as long as the disks do.
func (p *probe) try(data string) {
	var failed error
	for _, dir := range []string{filepath.Join(data, "pg_wal"), data} {
		p.mu.Lock()
		p.dir, p.began = dir, time.Now()
		p.mu.Unlock()
		// Other errors say nothing of the server: a full disk is told apart, and the agent may have
		// fewer rights.
		if err := overwrite(filepath.Join(dir, probeName)); errors.Is(err, syscall.EIO) {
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

// trouble says what is wrong with the disk of a server whose WAL is flushed up to a place. As long
// as that moves, a disk is only slow.
func (p *probe) trouble(at lsn, now time.Time) string {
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
