package postgres

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"ferryman/dbhooks"
)

// The interlock keeps pg_ctl and pg_ctlcluster from starting a primary's data, which have no
// standby.signal. It is an invalid setting in a file that the host's configuration includes. The
// generated configuration overrides the setting, and backup tools skip the file's directory.
const (
	interlockDir     = "pgsql_tmp"
	interlockName    = interlockDir + "/ferryman.conf"
	interlockSetting = "recovery_target"
	interlockValue   = "Ferryman manages this server; start its unit, run ferryman pause, " +
		"or remove " + interlockName + " from the data directory"
)

// hostConfig returns the path of the host's own postgresql.conf.
func (e *Engine) hostConfig(data string) string {
	return cmp.Or(e.cfg.Extra[ConfigFile], filepath.Join(data, "postgresql.conf"))
}

// interlocked reports whether a start with the host's configuration would be refused.
func (e *Engine) interlocked(data string) bool {
	all, err := e.hostSettings(data)
	return err == nil && all[interlockSetting] == interlockValue
}

// hostSettings returns the settings in the host's configuration and in postgresql.auto.conf.
func (e *Engine) hostSettings(data string) (map[string]string, error) {
	all := map[string]string{}
	err := ignore(readSettings(e.hostConfig(data), all, 0), fs.ErrNotExist)
	altered := ignore(readSettings(filepath.Join(data, autoName), all, 0), fs.ErrNotExist)
	return all, errors.Join(err, altered)
}

// setInterlock reports whether the interlock is in place. If not, as on a full disk or with a
// read-only configuration, the caller falls back to standby.signal.
func (e *Engine) setInterlock(data string) bool {
	if e.interlocked(data) {
		return true
	}
	if writeInterlock(data, fmt.Appendln(nil, setting{interlockSetting, interlockValue})) != nil ||
		editAuto(data, recoveryTargets) != nil {
		return false
	}
	host, path := e.hostConfig(data), filepath.Join(data, interlockName)
	if e.cfg.Extra[ConfigFile] == "" {
		path = interlockName // relative, because backups contain this postgresql.conf
	}
	include := fmt.Appendf(nil, "\n%s # Ferryman: refuses a manual start of a primary\n",
		setting{"include_if_exists", path})
	if dropIns := filepath.Join(filepath.Dir(host), "conf.d"); filepath.IsAbs(path) && exists(dropIns) {
		_ = appendOnce(filepath.Join(dropIns, "ferryman.conf"), include) // else postgresql.conf
	}
	return e.interlocked(data) || appendOnce(host, include) == nil && e.interlocked(data)
}

// clearInterlock empties the file. PostgreSQL would log a missing one at each reload.
func clearInterlock(data string) error {
	path := filepath.Join(data, interlockName)
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		_ = writeInterlock(data, nil) // a missing file refuses nothing either
		return nil
	}
	return os.Truncate(path, 0)
}

func writeInterlock(data string, text []byte) error {
	err := os.Mkdir(filepath.Join(data, interlockDir), 0o700)
	if err == nil {
		err = dbhooks.SyncDir(data)
	}
	if err = ignore(err, fs.ErrExist); err != nil {
		return err
	}
	return keepFile(filepath.Join(data, interlockName), text)
}

// appendOnce adds text to a file in place, which preserves its owner, unless it is there already.
func appendOnce(path string, text []byte) error {
	if now, _ := os.ReadFile(path); bytes.Contains(now, text) {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	return errors.Join(err, f.Sync(), f.Close(), dbhooks.SyncDir(filepath.Dir(path)))
}

// protectPrimary ensures that a manual start of a running primary's data would not be writable.
func (e *Engine) protectPrimary(data string) error {
	if err := removeFiles(data, recoverySignal); err != nil { // left if there were both signal files
		return err
	}
	if !e.setInterlock(data) {
		return e.forbidWrites(data)
	}
	// Earlier releases keep standby.signal on the primary.
	return removeFiles(data, signalName)
}
