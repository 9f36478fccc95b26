package serverconf

import (
	"bytes"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/report"
)

const delaySetting = "recovery_min_apply_delay"

// ApplyDelay returns the setting for the node's ApplyDelay, or nil if it has none. A replica that
// is prepared for a major upgrade has none, because it must stop where the primary does.
func (m *Manager) ApplyDelay() []conf.Setting {
	if u, _ := m.data.LoadUpgrade(); u.Stage == datadir.UpgradePrepared {
		return nil
	}
	cluster, _ := dbhooks.ReadClusterInfo(m.cfg.Dir) // WriteConfig reports an error
	if ms := cluster.Settings.ApplyDelay.Std().Milliseconds(); ms > 0 {
		return []conf.Setting{conf.Set(delaySetting, strconv.FormatInt(ms, 10))}
	}
	return nil
}

// dropStaleDelay removes an ApplyDelay that the node no longer has from postgresql.auto.conf, where
// it is stored for an adopted server. It must run before the generated configuration is replaced.
func (m *Manager) dropStaleDelay(data string) error {
	previous, _ := os.ReadFile(filepath.Join(m.cfg.Dir, conf.GeneratedName)) // absent until first start
	if m.ApplyDelay() != nil || !bytes.Contains(previous, []byte("\n"+delaySetting+" ")) {
		return nil
	}
	return conf.EditAuto(data, []string{delaySetting})
}

// delayOverride is appended to postgresql.auto.conf, where it overrides every other source.
const delayOverride = "\n" + delaySetting + " = 0 # Ferryman: until the standby has reconnected\n"

// SuspendDelay makes a delayed standby replay the WAL that it has. PostgreSQL starts a WAL receiver
// only after that, and commits may be waiting for this standby. They never wait for a node with
// ApplyDelay, which therefore keeps its delay.
func (m *Manager) SuspendDelay(ctx context.Context, p *postmaster.Process) error {
	if m.ApplyDelay() != nil {
		return nil
	}
	path := filepath.Join(p.Data, conf.AutoName)
	text, err := os.ReadFile(path)
	if err = fsutil.Ignore(err, fs.ErrNotExist); err != nil || bytes.Contains(text, []byte(delayOverride)) {
		return err
	}
	if value, err := m.UserSetting(p.Data, delaySetting); value == "" || value == "0" {
		return err
	}
	if err := fsutil.ReplaceConfig(path, append(text, delayOverride...)); err != nil {
		return err
	}
	report.Note(ctx, "temporarily set %s to 0 so that the standby could reconnect; to keep a "+
		"replay delay at all times, set applyDelay in nodeSettings", delaySetting)
	return p.Signal(syscall.SIGHUP)
}

// ResumeDelay undoes SuspendDelay. p is nil if the server is down.
func ResumeDelay(p *postmaster.Process, data string) error {
	path := filepath.Join(data, conf.AutoName)
	text, err := os.ReadFile(path)
	before, after, found := bytes.Cut(text, []byte(delayOverride))
	if !found {
		return fsutil.Ignore(err, fs.ErrNotExist)
	}
	if err := fsutil.ReplaceConfig(path, append(before, after...)); err != nil || p == nil {
		return err
	}
	return fsutil.Ignore(p.Signal(syscall.SIGHUP), os.ErrProcessDone)
}
