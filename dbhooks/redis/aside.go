package redis

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

const (
	asidePrefix  = "set-aside-"
	asideTime    = "20060102T150405.000000000Z"
	oldPromotion = snapshotName + ".before-promotion" // left by older releases at each promotion
)

// listPreserved lists the preserved data, oldest first.
func (e *Engine) listPreserved() []model.Aside {
	names, err := filepath.Glob(filepath.Join(e.cfg.Dir, asidePrefix+"*"))
	if err != nil {
		return nil
	}
	var all []model.Aside
	for _, path := range append(names, filepath.Join(e.cfg.Dir, oldPromotion)) {
		aside := model.Aside{Path: path}
		err := filepath.WalkDir(path, func(_ string, d fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			info, err := d.Info()
			if err == nil && info.Mode().IsRegular() {
				aside.Bytes += model.Bytes(info.Size())
				aside.Since = info.ModTime()
			}
			return err
		})
		if err != nil {
			continue // removed in the meantime
		}
		name := filepath.Base(path)
		if since, err := time.Parse(asidePrefix+asideTime, name[:min(len(name), len(asidePrefix+asideTime))]); err == nil {
			aside.Since = since
		}
		all = append(all, aside)
	}
	slices.SortFunc(all, func(a, b model.Aside) int { return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Path, b.Path)) })
	return all
}

// setAside preserves data that the source may lack and returns their path. The original files stay
// in place until newer ones replace them.
func (e *server) setAside(ctx context.Context, in, source info) (string, error) {
	path := filepath.Join(e.cfg.Dir, asidePrefix+time.Now().UTC().Format(asideTime))
	if in[beyond] != "" && source.contains(in.history(), in.position()) {
		return path + ".aof", e.copyEnd(path + ".aof")
	}
	if e.hasCompleteAOF(in) {
		// Disabling the AOF flushes it. The full resync that follows would do the same.
		if err := e.client.ConfigSet(ctx, "appendonly", "no").Err(); err != nil {
			return "", err
		}
		if err := e.linkLog(path); err == nil {
			return path, nil
		} else if err := os.RemoveAll(path); err != nil { // it contains only hard links
			return "", err
		}
	}
	if err := e.saveSnapshot(ctx); err != nil {
		return "", err
	}
	path += ".rdb"
	snapshot := filepath.Join(e.cfg.Dir, snapshotName)
	err := os.Link(snapshot, path)
	if err != nil && !errors.Is(err, fs.ErrExist) {
		err = os.Rename(snapshot, path) // not every file system has hard links
	}
	return path, errors.Join(err, dbhooks.SyncDir(e.cfg.Dir))
}

// copyEnd copies the AOF commands after the last mark to path. They are the last writes before a
// crash, and can be replayed with redis-cli --pipe.
func (e *Engine) copyEnd(path string) error {
	log, err := e.readAOF()
	if err != nil {
		return err
	}
	m, _ := e.reached(log)
	to, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer to.Close()
	for f, begin := range log.after(m) {
		if err := e.copyFrom(to, f, begin); err != nil {
			return err
		}
	}
	return errors.Join(to.Sync(), dbhooks.SyncDir(e.cfg.Dir))
}

func (e *Engine) copyFrom(to io.Writer, f logFile, begin int64) error {
	from, err := os.Open(filepath.Join(e.cfg.Dir, f.name))
	if err != nil {
		return err
	}
	defer from.Close()
	_, err = io.Copy(to, io.NewSectionReader(from, begin, f.size-begin))
	return err
}

// linkLog hard-links the AOF files into the directory path, where a server with appendonly can be
// started. Redis unlinks the originals when it rewrites the AOF and never writes to them again.
func (e *Engine) linkLog(path string) error {
	log, err := e.readAOF()
	if err == nil && len(log) == 0 {
		err = errors.New("no AOF was found")
	}
	if err != nil {
		return err
	}
	names := []string{filepath.Join(logName, manifestName)}
	if log[0].name == oldLogName {
		names = nil
	}
	for _, f := range log {
		names = append(names, f.name)
	}
	if err := os.MkdirAll(filepath.Join(path, logName), 0o700); err != nil {
		return err
	}
	for _, name := range names {
		if err := os.Link(filepath.Join(e.cfg.Dir, name), filepath.Join(path, name)); err != nil {
			return err
		}
	}
	return errors.Join(dbhooks.SyncDir(filepath.Join(path, logName)), dbhooks.SyncDir(path), dbhooks.SyncDir(e.cfg.Dir))
}

// saveSnapshot saves an RDB snapshot and waits until it is complete.
func (e *server) saveSnapshot(ctx context.Context) error {
	// Redis saves one snapshot at a time, and one in progress may lack the latest writes.
	var in info
	waited := false
	err := dbhooks.Poll(ctx, func(ctx context.Context) (_ bool, _ string, err error) {
		in, err = queryInfo(ctx, e.client)
		waits := in["rdb_bgsave_in_progress"] != "0"
		waited = waited || waits
		return !waits, "saving a snapshot", err
	})
	if err != nil || waited && in["rdb_last_bgsave_status"] == "ok" && in["rdb_changes_since_last_save"] == "0" {
		return err
	}
	before, err := e.client.LastSave(ctx).Result()
	if err != nil {
		return err
	}
	// LASTSAVE has a resolution of one second, so two snapshots in the same second look alike.
	err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		now, err := e.client.Time(ctx).Result()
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
		now, err := queryInfo(ctx, e.client)
		switch {
		case err != nil || now["rdb_bgsave_in_progress"] != "0":
			return false, what, err
		case requested && now["rdb_last_bgsave_status"] != "ok":
			return false, what, errors.New("BGSAVE failed; see the Redis log")
		case requested && int64(now.number("rdb_last_save_time")) > before:
			return true, "", nil
		}
		err = e.client.Do(ctx, "bgsave", "schedule").Err()
		if requested = requested || err == nil; err != nil && strings.Contains(err.Error(), "already in progress") {
			err = nil
		}
		return false, what, err
	})
}
