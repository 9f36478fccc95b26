package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/atomicfile"
)

// releaseSetting passes the name of the release to the server, from which Status reads it.
const releaseSetting = "ferryman.release"

// Command prepares a start that accepts no writes. The data of a primary wait at a gate; all others
// start as a standby, and an empty directory gets a placeholder database first. During a pause the
// data start as the operator has left them.
func (e *Engine) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	c, err := e.command(ctx, home)
	if err != nil {
		err = fmt.Errorf("postgres %s: cannot prepare to start the server: %w", e.cfg.Address, err)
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
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err == nil {
		err = e.removeLeftovers(data)
	}
	var options []setting
	waits := false
	switch {
	case err != nil:
	case cluster.Paused:
		options, err = e.prepareManualStart(ctx, st, cluster, data)
	default:
		if err = e.prepareData(ctx, &st, data); err == nil {
			options, waits, err = e.prepareRole(ctx, st, data)
		}
	}
	if err != nil {
		return dbhooks.Command{}, err
	}
	options = append(options, setting{"config_file", filepath.Join(e.cfg.Dir, configName)})
	if release, err := ReadRelease(home); err == nil && release.Version != "" {
		options = append(options, setting{releaseSetting, release.Version})
	}
	args := append([]string{program, "-D", data}, asArguments(options)...)
	if waits {
		args = gated(args)
	}
	return dbhooks.Command{Exec: args, Env: e.serverEnvironment(), Dir: e.cfg.Dir}, nil
}

func asArguments(options []setting) (args []string) {
	for _, s := range options {
		args = append(args, "-c", s.name+"="+s.value)
	}
	return args
}

// removeLeftovers removes what a crash or an interrupted operation left for the previous process.
func (e *Engine) removeLeftovers(data string) error {
	if p, err := server(data); err != nil || p != nil || !exists(data) {
		return err
	}
	e.allowFetch()
	err := removeFiles(data, pendingPromoteName)
	// PostgreSQL refuses an empty or garbled postmaster.pid, which a power loss can leave. A new
	// one may belong to a server that is starting; a negative ID to one in single-user mode.
	lock := filepath.Join(data, "postmaster.pid")
	text, unread := os.ReadFile(lock)
	var pid int
	if _, garbled := fmt.Sscan(string(text), &pid); unread == nil && garbled != nil {
		if at, _ := changed(lock); time.Since(at).Abs() > time.Second {
			err = errors.Join(err, os.Remove(lock))
		}
	}
	return errors.Join(err, resumeDelay(nil, data))
}

// prepareData ensures that data hold a database that this member may start.
func (e *Engine) prepareData(ctx context.Context, st *state, data string) error {
	err := e.countStart(ctx, st, data)
	if err == nil && st.Torn {
		err = e.clear(ctx, st, data)
	}
	there := false
	if err == nil {
		there, err = hasData(data)
	}
	if err == nil && !there {
		err = e.createPlaceholder(ctx, st, data)
	}
	if c, unread := readControl(data); err == nil && unread == nil {
		err = st.foreign(c, data)
	}
	if err == nil {
		err = e.refuseRecoveryTarget(data)
	}
	if err == nil {
		e.recordLeftoverTargets(data)
		err = e.fenceIfPromotedByHand(st, data)
	}
	if err == nil {
		err = e.stopUnmanaged(ctx, *st, data)
	}
	if err == nil {
		err = cleanUpAfterCrash(ctx, data)
	}
	if info, unread := os.Stat(data); err == nil && unread == nil && info.Mode().Perm() != 0o750 {
		err = os.Chmod(data, 0o700) // PostgreSQL refuses other modes, which a manual copy may have
	}
	return err
}

// prepareRole writes the configuration and returns the server's options, and whether it must wait
// at a gate. Otherwise it starts as a standby.
func (e *Engine) prepareRole(ctx context.Context, st state, data string) (options []setting, waits bool, err error) {
	if waits = resumable(st, data) && e.setInterlock(data); !waits {
		err = e.prepareStandby(data)
	}
	// On a primary, the file marks a restored backup, which needs all the WAL in the archive.
	if p, _ := server(data); err == nil && p == nil && !st.Primary {
		err = removeFiles(data, recoverySignal)
	}
	if err == nil {
		err = e.writeConfig(ctx, st, data)
	}
	if err == nil {
		err = e.admitNext(ctx, data)
	}
	if err == nil {
		options, err = e.fixed(ctx)
	}
	if err != nil || waits {
		return options, waits, err
	}
	limits, err := e.fit(ctx, st, data)
	return append(options, limits...), false, err
}

// prepareStandby makes data start as a standby that follows the cluster's timelines.
func (e *Engine) prepareStandby(data string) error {
	if err := e.forbidWrites(data); err != nil {
		return err
	}
	if p, err := server(data); err != nil || p != nil {
		return err
	}
	return errors.Join(clearInterlock(data), removeUnknownHistories(data))
}

// stopUnmanaged stops a standby that was started outside its unit, as by pg_ctlcluster. It leaves a
// primary, and a server that belongs to no cluster yet, running.
func (e *Engine) stopUnmanaged(ctx context.Context, st state, data string) error {
	p, err := server(data)
	if err != nil || p == nil || st.Epoch == 0 {
		return err
	}
	if e.readsGenerated(p) {
		return nil
	}
	if c, err := readControl(data); err != nil || c.state != inReplica {
		return err
	}
	return p.stop(ctx)
}

// forbidWrites creates standby.signal, so that the data start as a standby whoever starts them.
func (e *Engine) forbidWrites(data string) error {
	path := filepath.Join(data, signalName)
	if exists(path) {
		return nil
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close(), atomicfile.SyncDir(data))
}
