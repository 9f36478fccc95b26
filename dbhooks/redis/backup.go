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
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/local"
	"ferryman/dbhooks/redis/internal/rdb"
	"ferryman/dbhooks/redis/internal/replication"
	"ferryman/dbhooks/redis/internal/serverconf"
	"ferryman/dbhooks/redis/internal/session"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

// backupManager backs up and restores the local server.
type backupManager struct {
	cfg         dbhooks.Config
	dialer      *session.Dialer
	dir         *datadir.Dir
	server      *local.Server
	config      *serverconf.Manager
	replication *replication.Manager
}

func newBackupManager(cfg dbhooks.Config, dialer *session.Dialer, dir *datadir.Dir, server *local.Server,
	config *serverconf.Manager, replication *replication.Manager) *backupManager {
	return &backupManager{cfg, dialer, dir, server, config, replication}
}

// Create runs BGSAVE and passes on the RDB file while the server is writing it. Fetching it
// by replication would need no disk space, but a slow upload would then prolong the fork, whose
// memory grows with every write.
func (m *backupManager) Create(
	ctx context.Context, job dbhooks.BackupJob, add dbhooks.AddFile,
) (dbhooks.Snapshot, error) {
	db, err := m.server.Dial(ctx)
	if err != nil {
		return dbhooks.Snapshot{}, fmt.Errorf("cannot connect to Redis: %w", err)
	}
	defer db.Close()
	m.catchUp(ctx, db)
	in, err := m.awaitSave(ctx, db, job)
	if err != nil {
		return dbhooks.Snapshot{}, err
	}
	if err := m.checkBackupSource(in); err != nil {
		return dbhooks.Snapshot{}, err
	}
	file, err := m.BeginSave(ctx, db, job, in)
	if err != nil {
		return dbhooks.Snapshot{}, err
	}
	defer file.Close()
	content := &growingSnapshot{ctx: ctx, db: db, file: file}
	if err := add(conf.RDBName, int64(in.Number("used_memory_dataset")), content); err != nil {
		return dbhooks.Snapshot{}, err
	}
	at, err := rdb.ReadPlace(bufio.NewReader(io.NewSectionReader(file, 0, math.MaxInt64)))
	if err != nil && !errors.Is(err, rdb.ErrNoPlace) { // a server that never had a replica records none
		return dbhooks.Snapshot{}, fmt.Errorf("cannot read the snapshot that version %s has saved: %w; "+
			"upgrade Ferryman", in.ReportedVersion(), err)
	}
	return dbhooks.Snapshot{Version: in.Version(), End: model.Place(at)}, nil
}

// catchUp lets a replica receive what was written before the backup began. A new one gets nothing
// for up to a second after its full resync. It gives up soon: an older backup is better than none.
func (m *backupManager) catchUp(ctx context.Context, db *local.Conn) {
	const patience = 5 * time.Second
	in, err := db.QueryInfo(ctx)
	if err != nil || !in.Streaming() {
		return
	}
	bounded, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if primary, err := m.dialer.Source(bounded, in.Upstream()); err == nil {
		_ = dbhooks.Poll(bounded, func(context.Context) (bool, string, error) {
			in, err := db.QueryInfo(ctx) // an interrupted command would break the connection
			return in.Position() >= primary.Position(), "", err
		})
	}
}

// awaitSave waits for a save in progress, which may lack the latest writes.
func (m *backupManager) awaitSave(ctx context.Context, db *local.Conn, job dbhooks.BackupJob) (in info.Fields, err error) {
	const what = "is waiting for another RDB snapshot to finish"
	err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		in, err = db.QueryInfo(ctx)
		busy := in["rdb_bgsave_in_progress"] == "1"
		if busy {
			job.Report(model.Work{What: what, Done: in.Bytes("current_save_keys_processed")})
		}
		return !busy, "Redis " + what, err
	})
	return in, err
}

// checkBackupSource returns an error if the server's data are not current, or if saving them could
// fill the disk, which would make the server reject writes.
func (m *backupManager) checkBackupSource(in info.Fields) error {
	st, err := m.dir.LoadState()
	switch {
	case err != nil:
		return err
	case !st.Initialised || in.Loading():
		return errors.New("the server has not loaded the cluster's data yet")
	case !in.Master() && m.dir.IsIncomplete():
		return datadir.ErrIncomplete
	case in.Master() && st.Fenced, !in.Master() && !in.Streaming():
		return errors.New("the server is neither the primary nor connected to it, so its data may be outdated")
	}
	need := in.Number("used_memory_dataset")
	if free, _, err := hostfs.Space(m.cfg.Dir); err == nil && free < need {
		return fmt.Errorf("not enough free disk space in %s: an RDB snapshot may need %s, but only %s are free",
			m.cfg.Dir, model.Bytes(need).Human(), model.Bytes(free).Human())
	}
	return nil
}

var errSaveFailed = errors.New("BGSAVE failed or was canceled; see the Redis log")

// BeginSave starts a background save and opens its file, which may still be growing.
func (m *backupManager) BeginSave(ctx context.Context, db *local.Conn, job dbhooks.BackupJob, before info.Fields) (*os.File, error) {
	path, stale := filepath.Join(m.cfg.Dir, conf.RDBName), m.temporarySnapshots()
	old, err := os.Open(path) // while it is open, no other file gets its inode number
	if err == nil {
		defer old.Close()
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	// Do not reuse a save in progress: it may belong to a diskless full resync and write no file.
	for err = db.Do(ctx, "bgsave", "schedule").Err(); err != nil; {
		if !strings.Contains(err.Error(), "already in progress") {
			return nil, fmt.Errorf("BGSAVE: %w", err)
		}
		if before, err = m.awaitSave(ctx, db, job); err == nil {
			err = db.Do(ctx, "bgsave", "schedule").Err()
		}
	}
	var file *os.File
	err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		in, err := db.QueryInfo(ctx) // before the files, which then show a save that has ended
		if err != nil {
			return false, "", err
		}
		for _, name := range append(m.temporarySnapshots(), path) {
			if slices.Contains(stale, name) || old != nil && isFile(old, name) {
				continue
			}
			if file, err = os.Open(name); !errors.Is(err, fs.ErrNotExist) {
				return true, "", err
			}
		}
		if in["rdb_bgsave_in_progress"] == "0" && in.Number("rdb_saves") > before.Number("rdb_saves") {
			return false, "", errSaveFailed
		}
		const what = "is waiting for an AOF rewrite"
		job.Report(model.Work{What: what, Done: m.dir.SizeOf("temp-rewriteaof-*.aof")})
		return false, "Redis " + what, nil
	})
	return file, err
}

// temporarySnapshot matches the file that a save renames to dump.rdb once it is complete.
var temporarySnapshot = regexp.MustCompile(`^temp-[0-9]+\.rdb$`)

func (m *backupManager) temporarySnapshots() (paths []string) {
	entries, _ := os.ReadDir(m.cfg.Dir) // opening dump.rdb reports the error
	for _, entry := range entries {
		if temporarySnapshot.MatchString(entry.Name()) {
			paths = append(paths, filepath.Join(m.cfg.Dir, entry.Name()))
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
	db       *local.Conn
	file     *os.File
	complete bool
	checked  time.Time // when the server last responded
}

func (g *growingSnapshot) Read(p []byte) (n int, err error) {
	err = dbhooks.Poll(g.ctx, func(ctx context.Context) (bool, string, error) {
		// Check the temporary name before dump.rdb, or a rename in between would look like a
		// failure.
		growing := !g.complete && temporarySnapshot.MatchString(filepath.Base(g.file.Name())) &&
			isFile(g.file, g.file.Name())
		g.complete = g.complete || isFile(g.file, filepath.Join(filepath.Dir(g.file.Name()), conf.RDBName))
		var err error
		switch n, err = g.file.Read(p); {
		case g.complete || !errors.Is(err, io.EOF):
			return true, "", err
		case !growing:
			return false, "", errSaveFailed
		case time.Since(g.checked) > time.Second: // a killed server leaves the file behind
			g.checked = time.Now()
			if _, err := g.db.QueryInfo(ctx); err != nil {
				return false, "", errors.New("lost the connection to Redis during BGSAVE: " + err.Error())
			}
		}
		return false, "Redis is saving an RDB snapshot", nil
	})
	return n, err
}
