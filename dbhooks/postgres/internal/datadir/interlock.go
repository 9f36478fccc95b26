package datadir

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
	"syscall"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/internal/host/atomicfile"
)

// offlineConfigName is the generated configuration without the interlock, for programs that accept
// no connections.
const offlineConfigName = "ferryman-offline.conf"

// interlockText returns an interlock that exempts the given process, or none if pid is 0. Its
// length is constant.
func interlockText(pid int) []byte {
	const maxPIDDigits = 10
	number := strconv.Itoa(pid)
	return fmt.Appendf(nil, "%s\n%s%s\n", conf.Set(conf.InterlockSetting, conf.InterlockValue),
		conf.Set("include_if_exists", conf.ProcDir+number+"/cwd/"+conf.ExemptionName),
		strings.Repeat(" ", maxPIDDigits-len(number)))
}

// Exempt lets the given process pass an interlock that is set. It overwrites the file in place,
// which works on a full disk, and does not sync it, because a power loss also ends the process.
func Exempt(data string, pid int) error {
	path, text := filepath.Join(data, conf.InterlockName), interlockText(pid)
	now, err := os.ReadFile(path)
	if err != nil || len(now) == 0 {
		return fsutil.Ignore(err, fs.ErrNotExist)
	}
	err = fsutil.Generate(filepath.Join(data, conf.ExemptionName), fmt.Appendln(nil, conf.Set(conf.InterlockSetting, "")))
	if err != nil || bytes.Equal(now, text) {
		return err
	}
	if len(now) != len(text) {
		return fsutil.EnsureFile(path, text)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	return errors.Join(err, f.Close())
}

// GenerateConfig writes the server's configuration. The interlock is an invalid recovery target, so
// it is included after text, which resets every recovery target.
func (d *Dir) GenerateConfig(data string, text []byte) error {
	text = fmt.Appendln(text, conf.Set("include_if_exists", filepath.Join(data, conf.InterlockName)))
	path := filepath.Join(d.cfg.Dir, conf.GeneratedName)
	if !d.StopsWrites(data) {
		return fsutil.Generate(path, text)
	}
	// The server must stop writing before it gets the space, so append in place if necessary.
	const readOnly = "# The disk is full.\ndefault_transaction_read_only = on\nautovacuum = off\n"
	err := fsutil.Generate(path, append(text, readOnly...))
	if errors.Is(err, syscall.ENOSPC) {
		err = errors.Join(err, fsutil.AppendOnce(path, []byte(readOnly)))
	}
	return err
}

// OfflineConfig returns the config_file option for single-user mode and postgres -C.
func (d *Dir) OfflineConfig() (string, error) {
	path := filepath.Join(d.cfg.Dir, offlineConfigName)
	text := fmt.Appendf(nil, "%s\n%s\n", conf.Set("include", conf.GeneratedName), conf.Set(conf.InterlockSetting, ""))
	return "config_file=" + path, fsutil.Generate(path, text)
}

// HostConfig returns the path of the host's own postgresql.conf.
func (d *Dir) HostConfig(data string) string {
	return cmp.Or(d.cfg.Extra[conf.OptionConfigFile], filepath.Join(data, "postgresql.conf"))
}

// Interlocked reports whether a manual start would be refused.
func (d *Dir) Interlocked(data string) bool { return len(d.unprotectedConfigs(data)) == 0 }

// unprotectedConfigs returns the configuration files with which a manual start would succeed.
// Besides the host's file, that can be one that Patroni or initdb left for pg_ctl to find.
func (d *Dir) unprotectedConfigs(data string) (paths []string) {
	host := d.HostConfig(data)
	all, err := d.HostSettings(data)
	if err != nil || all[conf.InterlockSetting] != conf.InterlockValue {
		paths = append(paths, host)
	}
	for _, dir := range slices.Compact([]string{data, filepath.Dir(all["hba_file"])}) {
		path := filepath.Join(dir, "postgresql.conf")
		if !filepath.IsAbs(path) || !fsutil.Exists(path) || files.Same(path, host) {
			continue
		}
		if other, err := conf.ReadWithAuto(path, data); err == nil && other[conf.InterlockSetting] != conf.InterlockValue {
			paths = append(paths, path)
		}
	}
	return paths
}

// HostSettings returns the settings in the host's configuration and in postgresql.auto.conf.
func (d *Dir) HostSettings(data string) (map[string]string, error) {
	return conf.ReadWithAuto(d.HostConfig(data), data)
}

// SetInterlock installs the interlock against manual starts, and reports whether that worked. If
// not, as on a full disk or with a read-only configuration, the caller uses standby.signal.
func (d *Dir) SetInterlock(data string) bool {
	d.RecordLeftoverTargets(data)
	pid := 0
	if p, _ := postmaster.Find(data); p != nil {
		pid = p.Pid
		// Without the exemption, a reload logs the invalid setting but still takes effect.
		defer func() { _ = Exempt(data, pid) }()
	}
	if d.Interlocked(data) {
		return true
	}
	if writeInterlock(data, interlockText(pid)) != nil || conf.EditAuto(data, conf.RecoveryTargets) != nil {
		return false
	}
	for _, config := range d.unprotectedConfigs(data) {
		includeInterlock(config, data)
	}
	return d.Interlocked(data)
}

const includeComment = " # Ferryman: refuses a manual start of a primary\n"

// WithoutInterlock returns a configuration without the line that includeInterlock has added.
func WithoutInterlock(config []byte) (rest []byte) {
	for line := range bytes.Lines(config) {
		if !bytes.HasSuffix(line, []byte(includeComment)) {
			rest = append(rest, line...)
		}
	}
	return rest
}

// includeInterlock tries to make config include the interlock, preferably through its conf.d.
func includeInterlock(config, data string) {
	path := filepath.Join(data, conf.InterlockName)
	if filepath.Dir(config) == data {
		path = conf.InterlockName // relative, because backups contain this postgresql.conf
	}
	include := fmt.Appendf(nil, "\n%s%s", conf.Set("include_if_exists", path), includeComment)
	if dropIns := filepath.Join(filepath.Dir(config), "conf.d"); filepath.IsAbs(path) && fsutil.Exists(dropIns) {
		_ = fsutil.AppendOnce(filepath.Join(dropIns, "ferryman.conf"), include)
	}
	if all, _ := conf.ReadWithAuto(config, data); all[conf.InterlockSetting] != conf.InterlockValue {
		_ = fsutil.AppendOnce(config, include)
	}
}

// ClearInterlock empties the file. PostgreSQL would log a missing one at each reload.
func ClearInterlock(data string) error {
	path := filepath.Join(data, conf.InterlockName)
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		_ = writeInterlock(data, nil) // best effort: a missing file also permits a start
		return nil
	}
	if err := os.Truncate(path, 0); err != nil { // works on a full disk
		return err
	}
	return atomicfile.SyncTree(path)
}

func makeInterlockDir(data string) error {
	err := os.Mkdir(filepath.Join(data, conf.InterlockDir), 0o700)
	if err == nil {
		err = atomicfile.SyncDir(data)
	}
	return fsutil.Ignore(err, fs.ErrExist)
}

func writeInterlock(data string, text []byte) error {
	if err := makeInterlockDir(data); err != nil {
		return err
	}
	return fsutil.EnsureFile(filepath.Join(data, conf.InterlockName), text, atomicfile.UsePrepared())
}

// PrepareInterlock saves the interlock for the process pid without putting it into effect.
func PrepareInterlock(data string, pid int) error {
	if err := makeInterlockDir(data); err != nil {
		return err
	}
	return atomicfile.Prepare(filepath.Join(data, conf.InterlockName), interlockText(pid), 0o600)
}

// ProtectPrimary ensures that a manual start of a running primary's data would not be writable.
func (d *Dir) ProtectPrimary(data string) error {
	// PostgreSQL leaves recovery.signal behind if both signal files existed.
	if err := fsutil.RemoveFiles(data, control.RecoverySignal); err != nil {
		return err
	}
	if !d.SetInterlock(data) {
		return control.ForbidWrites(data)
	}
	// Earlier releases keep standby.signal on the primary.
	return fsutil.RemoveFiles(data, control.StandbySignal)
}
