package redis

import (
	"context"
	"os"
	"path/filepath"

	"ferryman/model"
)

// work returns the progress of a long-running task that others may be waiting for, or nil.
func (e *Engine) work(in info) *model.Work {
	switch {
	case in["master_sync_in_progress"] == "1" && !in.loading():
		return &model.Work{What: "is receiving a full resync", Done: size(in, "master_sync_read_bytes"),
			Total: size(in, "master_sync_total_bytes")}
	case in.loading():
		return &model.Work{What: "is loading its data", Done: size(in, "loading_loaded_bytes"),
			Total: size(in, "loading_total_bytes")}
	case in["rdb_bgsave_in_progress"] == "1" && e.stops(in):
		return &model.Work{What: "is saving an RDB snapshot before shutdown", Done: e.sizeOf("temp-*.rdb")}
	case e.writesInitialAOF(in):
		return &model.Work{What: writesLog, Done: e.sizeOf("temp-rewriteaof-*.aof")}
	}
	return nil
}

func size(in info, name string) model.Bytes { return model.Bytes(in.number(name)) }

// saving returns the progress of a shutdown snapshot, or nil. The server saves it in the
// foreground, to a file named after its PID, and does not respond meanwhile.
func (e *Engine) saving() *model.Work {
	e.mu.Lock()
	pid := e.pid
	e.mu.Unlock()
	if done := e.sizeOf("temp-" + pid + ".rdb"); done > 0 {
		return &model.Work{What: "is saving an RDB snapshot", Done: done}
	}
	return nil
}

// sizeOf returns the size of the newest file that matches pattern. A crash can leave older ones.
func (e *Engine) sizeOf(pattern string) model.Bytes {
	names, err := filepath.Glob(filepath.Join(e.cfg.Dir, pattern))
	if err != nil {
		return 0
	}
	var newest os.FileInfo
	for _, name := range names {
		if f, err := os.Stat(name); err == nil && (newest == nil || f.ModTime().After(newest.ModTime())) {
			newest = f
		}
	}
	if newest == nil {
		return 0
	}
	return model.Bytes(newest.Size())
}

// refuses returns why the server rejects writes, or "". See
// https://redis.io/docs/latest/operate/oss_and_stack/management/persistence.
func (e *server) refuses(ctx context.Context, in info) (string, error) {
	if in["aof_enabled"] == "1" && in["aof_last_write_status"] == "err" {
		return "the AOF cannot be written; check for free disk space in " + e.cfg.Dir, nil
	}
	if in["rdb_last_bgsave_status"] != "err" {
		return "", nil
	}
	v, err := e.client.ConfigGet(ctx, "stop-writes-on-bgsave-error").Result()
	if err != nil || v["stop-writes-on-bgsave-error"] != "yes" {
		return "", err
	}
	v, err = e.client.ConfigGet(ctx, "save").Result()
	if err != nil || v["save"] == "" {
		return "", err
	}
	return "the last RDB snapshot failed and stop-writes-on-bgsave-error is on; check for free disk space in " + e.cfg.Dir, nil
}
