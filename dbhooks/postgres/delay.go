package postgres

import (
	"bytes"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"ferryman/dbhooks"
)

const delaySetting = "recovery_min_apply_delay"

// applyDelay returns the setting for the node's applyDelay, or nil if it has none.
func (e *Engine) applyDelay() []setting {
	cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir) // writeConfig reports an error
	if ms := cluster.Settings.ApplyDelay.Std().Milliseconds(); ms > 0 {
		return []setting{{delaySetting, strconv.FormatInt(ms, 10)}}
	}
	return nil
}

// dropStaleDelay removes an applyDelay that the node no longer has from postgresql.auto.conf, where
// it is stored for an adopted server. It must run before the generated configuration is replaced.
func (e *Engine) dropStaleDelay(data string) error {
	previous, _ := os.ReadFile(filepath.Join(e.cfg.Dir, configName)) // absent until first start
	if e.applyDelay() != nil || !bytes.Contains(previous, []byte("\n"+delaySetting+" ")) {
		return nil
	}
	return editAuto(data, []string{delaySetting})
}

// delayOverride is appended to postgresql.auto.conf, where it overrides every other source.
const delayOverride = "\n" + delaySetting + " = 0 # Ferryman: until the standby has reconnected\n"

// suspendDelay makes a delayed standby replay the WAL that it has. PostgreSQL starts a WAL receiver
// only after that, and commits may be waiting for this standby. They never wait for a node with
// applyDelay, which therefore keeps its delay.
func (e *Engine) suspendDelay(ctx context.Context, p *process) error {
	if e.applyDelay() != nil {
		return nil
	}
	path := filepath.Join(p.data, autoName)
	text, err := os.ReadFile(path)
	if err = ignore(err, fs.ErrNotExist); err != nil || bytes.Contains(text, []byte(delayOverride)) {
		return err
	}
	if value, err := e.userSetting(p.data, delaySetting); value == "" || value == "0" {
		return err
	}
	if err := replaceConfig(path, append(text, delayOverride...)); err != nil {
		return err
	}
	note(ctx, "temporarily set %s to 0 so that the standby could reconnect; to keep a "+
		"replay delay at all times, set applyDelay in nodeSettings", delaySetting)
	return p.Signal(syscall.SIGHUP)
}

// resumeDelay undoes suspendDelay. p is nil if the server is down.
func resumeDelay(p *process, data string) error {
	path := filepath.Join(data, autoName)
	text, err := os.ReadFile(path)
	before, after, found := bytes.Cut(text, []byte(delayOverride))
	if !found {
		return ignore(err, fs.ErrNotExist)
	}
	if err := replaceConfig(path, append(before, after...)); err != nil || p == nil {
		return err
	}
	return ignore(p.Signal(syscall.SIGHUP), os.ErrProcessDone)
}

// delayMemory bridges the moments in which a delayed standby is replaying instead of waiting.
const delayMemory = 10 * time.Second

// keepsDelay reports whether a node with applyDelay is disconnected only because it has not yet
// replayed the WAL that it has. To connect sooner, it would have to give up the delay.
func (e *Engine) keepsDelay(in info) bool {
	e.mu.Lock()
	if in.Startup == "RecoveryApplyDelay" {
		e.stream.delayed = time.Now()
	}
	recently := time.Since(e.stream.delayed) < delayMemory
	e.mu.Unlock()
	// At the end of an old timeline, the WAL receiver waits until replay has got there too.
	suspended := in.Receiver == nil || in.Receiver.Status == "waiting"
	return recently && suspended && !in.idle() && !in.Paused && e.applyDelay() != nil
}
