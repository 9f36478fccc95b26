package postgres

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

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

// dropStaleDelay takes an applyDelay that the node no longer has out of postgresql.auto.conf, where
// an adopted server has it. It must run before the generated configuration is replaced.
func (e *Engine) dropStaleDelay(data string) error {
	previous, _ := os.ReadFile(filepath.Join(e.cfg.Dir, configName)) // missing before the first start
	if e.applyDelay() != nil || !bytes.Contains(previous, []byte("\n"+delaySetting+" ")) {
		return nil
	}
	return editAuto(data, []string{delaySetting})
}

// delayOverride is appended to postgresql.auto.conf, where it overrides every other source.
const delayOverride = "\n" + delaySetting + " = 0 # Ferryman: until the standby has reconnected\n"

// suspendDelay makes a delayed standby replay the WAL that it has. PostgreSQL starts a WAL receiver
// only after that.
func (e *Engine) suspendDelay(p *process) error {
	path := filepath.Join(p.data, autoName)
	text, err := os.ReadFile(path)
	if err = ignore(err, fs.ErrNotExist); err != nil || bytes.Contains(text, []byte(delayOverride)) {
		return err
	}
	if value, err := e.userSetting(p.data, delaySetting); value == "" && e.applyDelay() == nil {
		return err
	}
	if err := replaceConfig(path, append(text, delayOverride...)); err != nil {
		return err
	}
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

// awaitsDelay ends the reason of a standby for which keepsDelay is true.
const awaitsDelay = "; the standby will reconnect when its applyDelay has passed"

// keepsDelay reports whether a node with applyDelay has lost its stream and is left to reconnect by
// itself when the delay has passed. Telling it to follow again would cost the delay.
func (e *Engine) keepsDelay(in info) bool {
	return !in.streams() && in.Startup == "RecoveryApplyDelay" && in.Received > 0 &&
		e.applyDelay() != nil
}
