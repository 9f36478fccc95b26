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
	"strconv"
	"strings"

	"ferryman/internal/atomicfile"
)

// The interlock refuses manual starts of a primary's data, which have no standby.signal. It is an
// invalid setting in a file that both the host's and the generated configuration include. Backup
// tools skip the file's directory.
//
// The file then includes an exemption, which resets the setting, through the working directory of
// one postmaster in /proc. That path disappears with the process, however it ends, so repeating the
// server's command line does not start it again.
const (
	interlockDir     = "pgsql_tmp"
	interlockName    = interlockDir + "/ferryman.conf"
	exemptionName    = interlockDir + "/ferryman-running.conf"
	interlockSetting = "recovery_target"
	interlockValue   = "Ferryman manages this server; start its unit, or run ferryman pause. " +
		"Only in a copy of the data directory is it safe to remove " + interlockName
	procDir = "/proc/"
)

// offlineConfigName is the generated configuration without the interlock, for programs that accept
// no connections.
const offlineConfigName = "ferryman-offline.conf"

// interlockText returns an interlock that exempts the given process, or none if pid is 0. Its
// length is constant.
func interlockText(pid int) []byte {
	const maxPIDDigits = 10
	number := strconv.Itoa(pid)
	return fmt.Appendf(nil, "%s\n%s%s\n", setting{interlockSetting, interlockValue},
		setting{"include_if_exists", procDir + number + "/cwd/" + exemptionName},
		strings.Repeat(" ", maxPIDDigits-len(number)))
}

// exempt lets the given process pass an interlock that is set. It overwrites the file in place,
// which works on a full disk, and does not sync it, because a power loss also ends the process.
func exempt(data string, pid int) error {
	path, text := filepath.Join(data, interlockName), interlockText(pid)
	now, err := os.ReadFile(path)
	if err != nil || len(now) == 0 {
		return ignore(err, fs.ErrNotExist)
	}
	err = generate(filepath.Join(data, exemptionName), fmt.Appendln(nil, setting{interlockSetting, ""}))
	if err != nil || bytes.Equal(now, text) {
		return err
	}
	if len(now) != len(text) {
		return keepFile(path, text)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	return errors.Join(err, f.Close())
}

// generateConfig writes the server's configuration. The interlock comes last, because text resets
// every recovery target.
func (e *Engine) generateConfig(data string, text []byte) error {
	text = fmt.Appendln(text, setting{"include_if_exists", filepath.Join(data, interlockName)})
	return generate(filepath.Join(e.cfg.Dir, configName), text)
}

// offlineConfig returns the config_file option for single-user mode and postgres -C.
func (e *Engine) offlineConfig() (string, error) {
	path := filepath.Join(e.cfg.Dir, offlineConfigName)
	text := fmt.Appendf(nil, "%s\n%s\n", setting{"include", configName}, setting{interlockSetting, ""})
	return "config_file=" + path, generate(path, text)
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
	e.recordLeftoverTargets(data)
	pid := 0
	if p, _ := server(data); p != nil {
		pid = p.Pid
		// Without the exemption, a reload logs the invalid setting but still takes effect.
		defer func() { _ = exempt(data, pid) }()
	}
	if e.interlocked(data) {
		return true
	}
	if writeInterlock(data, interlockText(pid)) != nil || editAuto(data, recoveryTargets) != nil {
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
	path := filepath.Join(data, interlockName)
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		_ = writeInterlock(data, nil) // best effort: a missing file also permits a start
		return nil
	}
	return os.Truncate(path, 0)
}

func makeInterlockDir(data string) error {
	err := os.Mkdir(filepath.Join(data, interlockDir), 0o700)
	if err == nil {
		err = atomicfile.SyncDir(data)
	}
	return ignore(err, fs.ErrExist)
}

func writeInterlock(data string, text []byte) error {
	if err := makeInterlockDir(data); err != nil {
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
