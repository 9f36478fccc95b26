package main

import (
	"net/url"
	"os"
	"path/filepath"
	"syscall"

	"ferryman/agent/config"
)

// The database's unit reads the agent's configuration at every start. A mistake made in it while
// the agent runs must not keep the database down, so the agent keeps a copy of what it loaded.
const lastConfigDir = "/run/ferryman/config"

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
		if err := os.WriteFile(target, text, 0o600); err != nil {
			return err
		}
	}
	if err := os.RemoveAll(final); err != nil {
		return err
	}
	return os.Rename(draft, final)
}
