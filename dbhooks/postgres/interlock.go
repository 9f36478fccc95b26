package postgres

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman/internal/atomicfile"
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

// pg_ctl restart repeats the command line in postmaster.opts, and so would use the generated
// configuration. The server rewrites that file at each start; the interlock then appends an invalid
// option.
const (
	optionsName     = "postmaster.opts"
	interlockOption = ` "-c" "` + interlockSetting +
		`=Ferryman manages this server; restart its unit, or run ferryman pause"`
)

// refuseRestart adds or removes the invalid option. It edits the file in place, which works on a
// full disk, and keeps its modification time, which tells when the server started.
func refuseRestart(data string, refuse bool) error {
	dir, err := os.OpenRoot(data) // the caller may be root
	if err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	defer dir.Close()
	info, err := dir.Stat(optionsName)
	if err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	text, err := dir.ReadFile(optionsName)
	line, complete := bytes.CutSuffix(text, []byte("\n")) // a starting server may be writing it
	line, refused := bytes.CutSuffix(line, []byte(interlockOption))
	if err != nil || !complete || refused == refuse {
		return err
	}
	end := "\n"
	if refuse {
		end = interlockOption + end
	}
	f, err := dir.OpenFile(optionsName, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt([]byte(end), int64(len(line))); err == nil {
		err = f.Truncate(int64(len(line) + len(end)))
	}
	return errors.Join(err, f.Close(), dir.Chtimes(optionsName, time.Time{}, info.ModTime()))
}

// hostConfig returns the path of the host's own postgresql.conf.
func (e *Engine) hostConfig(data string) string {
	return cmp.Or(e.cfg.Extra[ConfigFile], filepath.Join(data, "postgresql.conf"))
}

// interlocked reports whether a manual start would be refused.
func (e *Engine) interlocked(data string) bool { return len(e.unprotectedConfigs(data)) == 0 }

// unprotectedConfigs returns the configuration files with which a manual start would succeed.
// Besides the host's file, that can be one that Patroni or initdb left for pg_ctl to find.
func (e *Engine) unprotectedConfigs(data string) (paths []string) {
	host := e.hostConfig(data)
	all, err := e.hostSettings(data)
	if err != nil || all[interlockSetting] != interlockValue {
		paths = append(paths, host)
	}
	for _, dir := range slices.Compact([]string{data, filepath.Dir(all["hba_file"])}) {
		path := filepath.Join(dir, "postgresql.conf")
		if !filepath.IsAbs(path) || !exists(path) || sameFile(path, host) {
			continue
		}
		if other, err := settingsWith(path, data); err == nil && other[interlockSetting] != interlockValue {
			paths = append(paths, path)
		}
	}
	return paths
}

// hostSettings returns the settings in the host's configuration and in postgresql.auto.conf.
func (e *Engine) hostSettings(data string) (map[string]string, error) {
	return settingsWith(e.hostConfig(data), data)
}

func settingsWith(config, data string) (map[string]string, error) {
	all := map[string]string{}
	err := ignore(readSettings(config, all, 0), fs.ErrNotExist)
	altered := ignore(readSettings(filepath.Join(data, autoName), all, 0), fs.ErrNotExist)
	return all, errors.Join(err, altered)
}

// setInterlock reports whether the interlock is in place. If not, as on a full disk or with a
// read-only configuration, the caller falls back to standby.signal.
func (e *Engine) setInterlock(data string) bool {
	if refuseRestart(data, true) != nil {
		return false
	}
	if e.interlocked(data) {
		return true
	}
	if writeInterlock(data, fmt.Appendln(nil, setting{interlockSetting, interlockValue})) != nil ||
		editAuto(data, recoveryTargets) != nil {
		return false
	}
	for _, config := range e.unprotectedConfigs(data) {
		includeInterlock(config, data)
	}
	return e.interlocked(data)
}

// includeInterlock tries to make config include the interlock, preferably through its conf.d.
func includeInterlock(config, data string) {
	path := filepath.Join(data, interlockName)
	if filepath.Dir(config) == data {
		path = interlockName // relative, because backups contain this postgresql.conf
	}
	include := fmt.Appendf(nil, "\n%s # Ferryman: refuses a manual start of a primary\n",
		setting{"include_if_exists", path})
	if dropIns := filepath.Join(filepath.Dir(config), "conf.d"); filepath.IsAbs(path) && exists(dropIns) {
		_ = appendOnce(filepath.Join(dropIns, "ferryman.conf"), include)
	}
	if all, _ := settingsWith(config, data); all[interlockSetting] != interlockValue {
		_ = appendOnce(config, include)
	}
}

// clearInterlock empties the file. PostgreSQL would log a missing one at each reload.
func clearInterlock(data string) error {
	_ = refuseRestart(data, false) // best effort: the next start rewrites the file
	path := filepath.Join(data, interlockName)
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		_ = writeInterlock(data, nil) // best effort: a missing file also permits a start
		return nil
	}
	return os.Truncate(path, 0)
}

func writeInterlock(data string, text []byte) error {
	err := os.Mkdir(filepath.Join(data, interlockDir), 0o700)
	if err == nil {
		err = atomicfile.SyncDir(data)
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
	return errors.Join(err, f.Sync(), f.Close(), atomicfile.SyncDir(filepath.Dir(path)))
}

// protectPrimary ensures that a manual start of a running primary's data would not be writable.
func (e *Engine) protectPrimary(data string) error {
	// PostgreSQL leaves recovery.signal behind if both signal files existed.
	if err := removeFiles(data, recoverySignal); err != nil {
		return err
	}
	if !e.setInterlock(data) {
		return e.forbidWrites(data)
	}
	// Earlier releases keep standby.signal on the primary.
	return removeFiles(data, signalName)
}
