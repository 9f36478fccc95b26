package redis

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// SnapshotTraits implements dbhooks.Snapshotter. A backup is one RDB file.
func (e *Engine) SnapshotTraits() (model.BackupTraits, bool) { return model.BackupTraits{}, true }

// CreateSnapshot runs BGSAVE and passes on the RDB file while the server is writing it. Fetching it
// by replication would need no disk space, but a slow upload would then prolong the fork, whose
// memory grows with every write.
func (e *Engine) CreateSnapshot(
	ctx context.Context, job dbhooks.BackupJob, add dbhooks.AddFile,
) (dbhooks.Snapshot, error) {
	db, err := e.dial(ctx)
	if err != nil {
		return dbhooks.Snapshot{}, fmt.Errorf("cannot connect to Redis: %w", err)
	}
	defer db.client.Close()
	in, err := db.awaitSave(ctx, job)
	if err != nil {
		return dbhooks.Snapshot{}, err
	}
	if err := e.checkBackupSource(in); err != nil {
		return dbhooks.Snapshot{}, err
	}
	file, err := db.beginSave(ctx, job, in)
	if err != nil {
		return dbhooks.Snapshot{}, err
	}
	defer file.Close()
	content := &growingSnapshot{ctx: ctx, db: db, file: file}
	if err := add(snapshotName, int64(in.number("used_memory_dataset")), content); err != nil {
		return dbhooks.Snapshot{}, err
	}
	at, err := readSnapshot(bufio.NewReader(io.NewSectionReader(file, 0, math.MaxInt64)))
	if err != nil && !errors.Is(err, errNoPlace) { // a server that never had a replica records none
		return dbhooks.Snapshot{}, fmt.Errorf("cannot read the snapshot that version %s has saved: %w; "+
			"upgrade Ferryman", in.reportedVersion(), err)
	}
	return dbhooks.Snapshot{Version: in.version(), End: model.Place(at)}, nil
}

// awaitSave waits for a save in progress, which may lack the latest writes.
func (e *server) awaitSave(ctx context.Context, job dbhooks.BackupJob) (in info, err error) {
	const what = "is waiting for another RDB snapshot to finish"
	err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		in, err = queryInfo(ctx, e.client)
		busy := in["rdb_bgsave_in_progress"] == "1"
		if busy {
			job.Report(model.Work{What: what, Done: size(in, "current_save_keys_processed")})
		}
		return !busy, "Redis " + what, err
	})
	return in, err
}

// checkBackupSource returns an error if the server's data are not current, or if saving them could
// fill the disk, which would make the server reject writes.
func (e *Engine) checkBackupSource(in info) error {
	st, err := e.load()
	switch {
	case err != nil:
		return err
	case !st.Initialised || in.loading():
		return errors.New("the server has not loaded the cluster's data yet")
	case in.master() && st.Fenced, !in.master() && !in.streaming():
		return errors.New("the server is neither the primary nor connected to it, so its data may be outdated")
	}
	need := in.number("used_memory_dataset")
	if free, err := e.freeBytes(); err == nil && free < need {
		return fmt.Errorf("not enough free disk space in %s: an RDB snapshot may need %s, but only %s are free",
			e.cfg.Dir, model.Bytes(need).Human(), model.Bytes(free).Human())
	}
	return nil
}

var errSaveFailed = errors.New("BGSAVE failed or was canceled; see the Redis log")

// beginSave starts a background save and opens its file, which may still be growing.
func (e *server) beginSave(ctx context.Context, job dbhooks.BackupJob, before info) (*os.File, error) {
	path, stale := filepath.Join(e.cfg.Dir, snapshotName), e.temporarySnapshots()
	old, err := os.Open(path) // while it is open, no other file gets its inode number
	if err == nil {
		defer old.Close()
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	// A save that has just begun may be a diskless full resync, which writes no file.
	for err = e.client.Do(ctx, "bgsave", "schedule").Err(); err != nil; {
		if !strings.Contains(err.Error(), "already in progress") {
			return nil, fmt.Errorf("BGSAVE: %w", err)
		}
		if before, err = e.awaitSave(ctx, job); err == nil {
			err = e.client.Do(ctx, "bgsave", "schedule").Err()
		}
	}
	var file *os.File
	err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		in, err := queryInfo(ctx, e.client) // before the files, which then show a save that has ended
		if err != nil {
			return false, "", err
		}
		for _, name := range append(e.temporarySnapshots(), path) {
			if slices.Contains(stale, name) || old != nil && isFile(old, name) {
				continue
			}
			if file, err = os.Open(name); !errors.Is(err, fs.ErrNotExist) {
				return true, "", err
			}
		}
		if in["rdb_bgsave_in_progress"] == "0" && in.number("rdb_saves") > before.number("rdb_saves") {
			return false, "", errSaveFailed
		}
		const what = "is waiting for an AOF rewrite"
		job.Report(model.Work{What: what, Done: e.sizeOf("temp-rewriteaof-*.aof")})
		return false, "Redis " + what, nil
	})
	return file, err
}

// temporarySnapshot matches the file that a save renames to dump.rdb once it is complete.
var temporarySnapshot = regexp.MustCompile(`^temp-[0-9]+\.rdb$`)

func (e *Engine) temporarySnapshots() (paths []string) {
	entries, _ := os.ReadDir(e.cfg.Dir) // opening dump.rdb reports the error
	for _, entry := range entries {
		if temporarySnapshot.MatchString(entry.Name()) {
			paths = append(paths, filepath.Join(e.cfg.Dir, entry.Name()))
		}
	}
	return paths
}

// isFile reports whether path names the open file.
func isFile(file *os.File, path string) bool {
	open, err := file.Stat()
	if err != nil {
		return false
	}
	named, err := os.Stat(path)
	return err == nil && os.SameFile(open, named)
}

// growingSnapshot reads an RDB file that may still be growing. It returns io.EOF only after the
// server has renamed the file to dump.rdb, which proves that the save succeeded.
type growingSnapshot struct {
	ctx      context.Context
	db       *server
	file     *os.File
	complete bool
	checked  time.Time // when the server last responded
}

func (g *growingSnapshot) Read(p []byte) (n int, err error) {
	err = dbhooks.Poll(g.ctx, func(ctx context.Context) (bool, string, error) {
		// Look at the old name first, so that a rename between the two is not taken for a failure.
		growing := !g.complete && temporarySnapshot.MatchString(filepath.Base(g.file.Name())) &&
			isFile(g.file, g.file.Name())
		g.complete = g.complete || isFile(g.file, filepath.Join(g.db.cfg.Dir, snapshotName))
		var err error
		switch n, err = g.file.Read(p); {
		case g.complete || !errors.Is(err, io.EOF):
			return true, "", err
		case !growing:
			return false, "", errSaveFailed
		case time.Since(g.checked) > time.Second: // a killed server leaves the file behind
			g.checked = time.Now()
			if _, err := queryInfo(ctx, g.db.client); err != nil {
				return false, "", errors.New("lost the connection to Redis during BGSAVE: " + err.Error())
			}
		}
		return false, "Redis is saving an RDB snapshot", nil
	})
	return n, err
}

var _ dbhooks.Snapshotter = (*Engine)(nil)
