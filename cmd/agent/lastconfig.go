package main

import (
	"net/url"
	"os"
	"path/filepath"
	"syscall"

	"ferryman/agent/config"
	"ferryman/internal/atomicfile"
)

// The database's unit reads the agent's configuration at every start, and a primary needs its
// agent. A mistake that lies dormant until a reboot must not keep either down, so the agent keeps a
// copy of what it loaded. The copy's place cannot depend on the configuration.
const lastConfigDir = "/var/lib/ferryman/last-config"

// loadConfigOrLast loads the configuration at path or, if that fails, the agent's copy under dir.
// invalid is the reason for using the copy.
func loadConfigOrLast(dir, path string) (cfg config.Config, invalid, err error) {
	if cfg, err = loadConfig(path); err == nil {
		return cfg, nil, nil
	}
	last := lastConfigPath(dir, path)
	// The copy names programs to run, so it must not come from a less privileged user.
	if info, statErr := os.Stat(last); statErr == nil && int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid() {
		if cfg, lastErr := loadConfig(last); lastErr == nil {
			return cfg, err, nil
		}
	}
	return cfg, nil, err
}

// lastConfigPath returns where saveLastConfig puts the configuration file at path.
func lastConfigPath(dir, path string) string {
	if absolute, err := filepath.Abs(path); err == nil {
		path = absolute
	}
	return filepath.Join(dir, url.PathEscape(path), filepath.Base(path))
}

// updateLastConfig saves the files from which cfg was loaded. Only the packaged units, which run
// the database under systemd, own dir; any other agent removes a copy that it has outgrown.
func updateLastConfig(dir, path string, cfg config.Config) error {
	if cfg.Supervisor() == config.SupervisorSystemd {
		return saveLastConfig(dir, path)
	}
	_ = os.RemoveAll(filepath.Dir(lastConfigPath(dir, path))) // dir may be another user's
	return nil
}

// saveLastConfig copies the configuration file at path and its drop-ins to a directory under dir.
// The copy is either complete or absent.
func saveLastConfig(dir, path string) error {
	files, err := config.Files(path)
	if err != nil {
		return err
	}
	final := filepath.Dir(lastConfigPath(dir, path))
	draft := final + ".new"
	if err := os.RemoveAll(draft); err != nil {
		return err
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		name, err := filepath.Rel(filepath.Dir(path), file)
		if err != nil {
			return err
		}
		target := filepath.Join(draft, name)
		if err := os.MkdirAll(filepath.Dir(target), 0o700); err != nil {
			return err
		}
		if err := atomicfile.Write(target, text, 0o600); err != nil {
			return err
		}
	}
	if err := os.RemoveAll(final); err != nil {
		return err
	}
	if err := os.Rename(draft, final); err != nil {
		return err
	}
	return atomicfile.SyncDir(dir)
}
