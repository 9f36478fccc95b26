// Package persistence keeps the running server's data on disk, also across a stop or a clone.
package persistence

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/redis/internal/aof"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/local"
	"ferryman/dbhooks/redis/internal/serverconf"
	"ferryman/model"
)

// Manager controls the AOF and the snapshots of the running server.
type Manager struct {
	cfg    dbhooks.Config
	dir    *datadir.Dir
	server *local.Server
	config *serverconf.Manager

	mu       sync.Mutex
	closed   string // run ID of the process that was prepared for a stop at closedAt
	closedAt time.Time

	retry locked.Value[snapshotRetry]
}

func New(cfg dbhooks.Config, dir *datadir.Dir, server *local.Server, config *serverconf.Manager) *Manager {
	return &Manager{cfg: cfg, dir: dir, server: server, config: config}
}

// mostUnwritten limits the AOF buffer of a replica that cannot write to disk. A primary would
// reject writes, but a replica keeps receiving them.
const mostUnwritten = 64 << 20

func overflows(in info.Fields) bool {
	return !in.Master() && in["aof_last_write_status"] == "err" && in.Number("aof_buffer_length") > mostUnwritten
}

// EnableAOF enables the AOF at run time, which writes the whole dataset to it. A server started
// with appendonly and no AOF would come up empty.
func (m *Manager) EnableAOF(ctx context.Context, db *local.Conn, in info.Fields) error {
	m.config.ApplyPresets(ctx, db.Client)
	again := overflows(in) // a restarted AOF buffers nothing until there is disk space
	if in["aof_enabled"] == "1" && !again || in.Loading() || !m.dir.WantsAOF() {
		return nil
	}
	if again {
		if err := db.ConfigSet(ctx, "appendonly", "no").Err(); err != nil {
			return fmt.Errorf("restart the AOF: %w", err)
		}
	}
	if err := db.ConfigSet(ctx, "appendonly", "yes").Err(); err != nil {
		return fmt.Errorf("cannot enable the AOF: %w; see the Redis log", err)
	}
	return nil
}

// ApplyAOFSetting enables the AOF or, if the parameters disable it, saves a snapshot and turns it
// off.
func (m *Manager) ApplyAOFSetting(ctx context.Context, db *local.Conn, in info.Fields) error {
	if in["aof_enabled"] != "1" || in.Loading() || m.dir.WantsAOF() {
		return m.EnableAOF(ctx, db, in)
	}
	if err := m.SaveSnapshot(ctx, db); err != nil { // so far the data are only in the AOF
		return err
	}
	return db.ConfigSet(ctx, "appendonly", "no").Err()
}

// CompleteAOF enables the AOF and waits until it is written. Call it before enabling appendonly in
// redis.conf, because a server with that setting and no AOF starts empty.
func (m *Manager) CompleteAOF(ctx context.Context) error {
	db, err := m.server.Session(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	if err := db.ConfigSet(ctx, "appendonly", "yes").Err(); err != nil {
		return err
	}
	return dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		in, err := db.ReadInfo(ctx)
		if err == nil && in["aof_last_bgrewrite_status"] == "err" && in["aof_rewrite_in_progress"] != "1" {
			err = errors.New("the AOF could not be written; see the Redis log")
		}
		return err == nil && !m.dir.AOF.IsWritingInitial(in), "Redis " + aof.WritingInitial, err
	})
}

// Unsaved returns why acknowledged writes may not be on disk a second later, or "".
func (m *Manager) Unsaved(in info.Fields) string {
	if !in.Loading() && m.dir.AOF.IsWritingInitial(in) {
		if in["aof_last_bgrewrite_status"] == "err" {
			return "the initial AOF could not be written, possibly because the disk is full; free up " +
				"space in " + m.cfg.Dir + "; until then Redis cannot shut down, and `systemctl stop` will wait"
		}
		return "the initial AOF is not complete yet"
	}
	if overflows(in) {
		return "the AOF cannot be written, and its buffer is filling up memory; free up space in " + m.cfg.Dir
	}
	if in["aof_enabled"] == "1" || in.Loading() || m.stops(in) || !m.dir.WantsAOF() {
		return ""
	}
	return "the AOF is disabled, so a crash would lose all writes since the last RDB snapshot"
}

// Refuses returns why the server rejects writes, or "". See
// https://redis.io/docs/latest/operate/oss_and_stack/management/persistence.
func (m *Manager) Refuses(ctx context.Context, db *local.Conn, in info.Fields) (string, error) {
	if in["aof_enabled"] == "1" && in["aof_last_write_status"] == "err" {
		return "the AOF cannot be written; check for free disk space in " + m.cfg.Dir, nil
	}
	if in["rdb_last_bgsave_status"] != "err" {
		m.retry.Store(snapshotRetry{})
		return "", nil
	}
	v, err := db.ConfigGet(ctx, "stop-writes-on-bgsave-error").Result()
	if err != nil || v["stop-writes-on-bgsave-error"] != "yes" {
		return "", err
	}
	v, err = db.ConfigGet(ctx, "save").Result()
	if err != nil || v["save"] == "" {
		return "", err
	}
	const why = "the last RDB snapshot failed and stop-writes-on-bgsave-error is on; "
	if m.lacksSnapshotSpace(in) {
		return why + "free up disk space in " + m.cfg.Dir, nil
	}
	return why + "the agent will retry it; see the Redis log for the cause, and the kernel log for an OOM kill", nil
}

// Work returns the progress of a long-running task that others may be waiting for, or nil.
func (m *Manager) Work(in info.Fields) *model.Work {
	switch {
	case in["master_sync_in_progress"] == "1" && !in.Loading():
		return &model.Work{What: "is receiving a full resync", Done: in.Bytes("master_sync_read_bytes"),
			Total: in.Bytes("master_sync_total_bytes")}
	case in.Loading():
		return &model.Work{What: "is loading its data", Done: in.Bytes("loading_loaded_bytes"),
			Total: in.Bytes("loading_total_bytes")}
	case in["rdb_bgsave_in_progress"] == "1" && m.stops(in):
		return &model.Work{What: "is saving an RDB snapshot before shutdown", Done: m.dir.SizeOf("temp-*.rdb")}
	case m.dir.AOF.IsWritingInitial(in):
		return &model.Work{What: aof.WritingInitial, Done: m.dir.SizeOf("temp-rewriteaof-*.aof")}
	}
	return nil
}
