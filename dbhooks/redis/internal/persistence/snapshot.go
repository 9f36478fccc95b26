package persistence

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/local"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

// SaveSnapshot saves an RDB snapshot and waits until it is complete.
func (m *Manager) SaveSnapshot(ctx context.Context, db *local.Conn) error {
	// Redis saves one snapshot at a time, and one in progress may lack the latest writes.
	var in info.Fields
	waited := false
	err := dbhooks.Poll(ctx, func(ctx context.Context) (_ bool, _ string, err error) {
		in, err = db.QueryInfo(ctx)
		waits := in["rdb_bgsave_in_progress"] != "0"
		waited = waited || waits
		return !waits, "saving a snapshot", err
	})
	if err != nil || waited && in["rdb_last_bgsave_status"] == "ok" && in["rdb_changes_since_last_save"] == "0" {
		return err
	}
	before, err := db.LastSave(ctx).Result()
	if err != nil {
		return err
	}
	// LASTSAVE has a resolution of one second, so two snapshots in the same second look alike.
	err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		now, err := db.Time(ctx).Result()
		return now.Unix() > before, "waiting one second before BGSAVE, so that LASTSAVE can tell the " +
			"new snapshot from the last", err
	})
	if err != nil {
		return err
	}
	// LASTSAVE reads a coarser clock than TIME, so a quick save may still bear the previous second.
	// It is then repeated, like one that Redis has canceled.
	requested := false
	return dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		const what = "saving a snapshot"
		now, err := db.QueryInfo(ctx)
		switch {
		case err != nil || now["rdb_bgsave_in_progress"] != "0":
			return false, what, err
		case requested && now["rdb_last_bgsave_status"] != "ok":
			return false, what, errors.New("BGSAVE failed; see the Redis log")
		case requested && int64(now.Number("rdb_last_save_time")) > before:
			return true, "", nil
		}
		err = db.Do(ctx, "bgsave", "schedule").Err()
		if requested = requested || err == nil; err != nil && strings.Contains(err.Error(), "already in progress") {
			err = nil
		}
		return false, what, err
	})
}

// snapshotRetry spaces out the attempts to repeat a failed snapshot, each of which forks Redis.
type snapshotRetry struct {
	next  time.Time
	pause time.Duration
}

// RetrySnapshot starts a snapshot if the failure of the last one makes the server reject writes.
// Redis itself waits for a save point, which a server without writes may never reach.
func (m *Manager) RetrySnapshot(ctx context.Context) error {
	last := m.retry.Load()
	if time.Now().Before(last.next) {
		return nil
	}
	return m.server.WhileRunning(ctx, func(db *local.Conn, in info.Fields) error {
		busy := in["rdb_bgsave_in_progress"] != "0" || in["aof_rewrite_in_progress"] != "0" || in.Loading() ||
			in["master_sync_in_progress"] == "1" || m.stops(in)
		if in["rdb_last_bgsave_status"] != "err" || busy || m.lacksSnapshotSpace(in) { // it would fill the disk under the AOF
			return nil
		}
		pause := min(max(2*last.pause, 5*time.Second), 5*time.Minute)
		m.retry.Store(snapshotRetry{time.Now().Add(pause), pause})
		return db.Do(ctx, "bgsave").Err()
	})
}

// lacksSnapshotSpace reports whether the disk has no space for another snapshot like the last one.
// The base of the AOF is a snapshot too, and may be the later one.
func (m *Manager) lacksSnapshotSpace(in info.Fields) bool {
	free, _, err := hostfs.Space(m.cfg.Dir)
	return err == nil && model.Bytes(free) < max(m.dir.SizeOf(conf.RDBName), in.Bytes("aof_base_size"))+model.FullDisk
}

// Preserve preserves data that the source may lack and returns their path. The original files stay
// in place until newer ones replace them.
func (m *Manager) Preserve(ctx context.Context, db *local.Conn, in, source info.Fields) (string, error) {
	path := m.dir.NewPreservedPath()
	if in[info.Beyond] != "" && source.Contains(in.History(), in.Position()) {
		return path + ".aof", m.dir.AOF.CopyEnd(path + ".aof")
	}
	if m.dir.AOF.IsComplete(in) {
		// Disabling the AOF flushes it. The full resync that follows would do the same.
		if err := db.ConfigSet(ctx, "appendonly", "no").Err(); err != nil {
			return "", err
		}
		if err := m.dir.AOF.Link(path); err == nil {
			return path, nil
		} else if err := os.RemoveAll(path); err != nil { // it contains only hard links
			return "", err
		}
	}
	if err := m.SaveSnapshot(ctx, db); err != nil {
		return "", err
	}
	path += ".rdb"
	snapshot := filepath.Join(m.cfg.Dir, conf.RDBName)
	err := os.Link(snapshot, path)
	if err != nil && !errors.Is(err, fs.ErrExist) {
		err = os.Rename(snapshot, path) // not every file system has hard links
	}
	return path, errors.Join(err, dbhooks.SyncDir(m.cfg.Dir))
}
