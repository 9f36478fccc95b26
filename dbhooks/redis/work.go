package redis

import (
	"context"
	"os"
	"path/filepath"

	"ferryman"
)

// work is what the server does for longer the more data it has, and which somebody may wait for.
func (e *Engine) work(in info) *ferryman.Work {
	switch {
	case in["master_sync_in_progress"] == "1" && !in.loading():
		return &ferryman.Work{What: "is receiving a full resync", Done: size(in, "master_sync_read_bytes"), Total: size(in, "master_sync_total_bytes")}
	case in.loading():
		return &ferryman.Work{What: "is loading its data", Done: size(in, "loading_loaded_bytes"), Total: size(in, "loading_total_bytes")}
	case in["rdb_bgsave_in_progress"] == "1" && e.stops(in):
		return &ferryman.Work{What: "is saving an RDB snapshot before shutdown", Done: e.sizeOf("temp-*.rdb")}
	case e.beginsLog(in):
		return &ferryman.Work{What: writesLog, Done: e.sizeOf("temp-rewriteaof-*.aof")}
	}
	return nil
}

func size(in info, name string) ferryman.Bytes { return ferryman.Bytes(in.number(name)) }

// saving is what keeps a server from answering while it stops: it saves a snapshot by itself, and
// not by a child, into a file that has its number.
func (e *Engine) saving() *ferryman.Work {
	e.mu.Lock()
	pid := e.pid
	e.mu.Unlock()
	if done := e.sizeOf("temp-" + pid + ".rdb"); done > 0 {
		return &ferryman.Work{What: "is saving an RDB snapshot", Done: done}
	}
	return nil
}

// sizeOf is how much there is of the file that the server writes just now; of several, which a
// crash can leave behind, the newest counts.
func (e *Engine) sizeOf(pattern string) ferryman.Bytes {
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
	return ferryman.Bytes(newest.Size())
}

// refuses says why the primary answers writes with an error, if it does:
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
