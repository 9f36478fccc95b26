package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"ferryman/dbhooks"
)

// Command prepares a start without writes, and makes data where there are none, so that a process
// can come up that is asked and told.
func (e *Engine) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	c, err := e.command(ctx, home)
	if err != nil {
		err = fmt.Errorf("postgres %s: prepare the start: %w", e.cfg.Address, err)
	}
	return c, err
}

func (e *Engine) command(ctx context.Context, home string) (dbhooks.Command, error) {
	program, err := e.program(home)
	if err != nil {
		return dbhooks.Command{}, err
	}
	e.setProgram(program)
	st, err := e.load()
	if err != nil {
		return dbhooks.Command{}, err
	}
	data, err := e.data(ctx)
	if err != nil {
		return dbhooks.Command{}, err
	}
	if err = e.countStart(ctx, &st, data); err == nil && st.Torn {
		err = e.clear(ctx, &st, data)
	}
	there := false
	if err == nil {
		there, err = hasData(data)
	}
	if err == nil && !there {
		err = e.makeBlank(ctx, &st, data)
	}
	if c, unread := readControl(data); err == nil && unread == nil {
		err = st.foreign(c, data)
	}
	if err == nil {
		err = e.endOther(ctx, st, data)
	}
	if err == nil {
		err = bury(ctx, data)
	}
	if info, unread := os.Stat(data); err == nil && unread == nil && info.Mode().Perm() != 0o750 {
		err = os.Chmod(data, 0o700) // it starts with no other rights, as a copy by hand may have
	}
	if err == nil {
		err = e.forbidWrites(data)
	}
	if err == nil {
		err = e.writeConfig(ctx, st, data)
	}
	if err == nil {
		err = e.admitNext(ctx, data)
	}
	if err != nil {
		return dbhooks.Command{}, err
	}
	args := []string{program, "-D", data}
	fixed, err := e.fixed(ctx)
	if err != nil {
		return dbhooks.Command{}, err
	}
	limits, err := e.fit(ctx, st, data)
	if err != nil {
		return dbhooks.Command{}, err
	}
	fixed = append(append(fixed, limits...), setting{"config_file", filepath.Join(e.cfg.Dir, configName)})
	if release, err := ReadRelease(home); err == nil && release.Version != "" {
		fixed = append(fixed, setting{"ferryman.release", release.Version})
	}
	for _, s := range fixed {
		args = append(args, "-c", s.name+"="+s.value)
	}
	return dbhooks.Command{Exec: args, Env: e.serverEnvironment(), Dir: e.cfg.Dir}, nil
}

// endOther ends a server that runs with the data and was not started by this command, as by
// pg_ctlcluster outside of its unit: no other can start beside it, and it follows nobody. One that
// takes writes, or that no cluster has yet, is left alone.
func (e *Engine) endOther(ctx context.Context, st state, data string) error {
	p, err := server(data)
	if err != nil || p == nil || st.Epoch == 0 {
		return err
	}
	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.Pid))
	if err != nil || strings.Contains(string(line), filepath.Join(e.cfg.Dir, configName)) {
		return ignore(err, fs.ErrNotExist)
	}
	if c, err := readControl(data); err != nil || c.state != inReplica {
		return err
	}
	return p.stop(ctx)
}

// forbidWrites has each start of the data come up as a replica, whoever starts them.
func (e *Engine) forbidWrites(data string) error {
	path := filepath.Join(data, signalName)
	if exists(path) {
		return nil
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close(), dbhooks.SyncDir(data))
}
