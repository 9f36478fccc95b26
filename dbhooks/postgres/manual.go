package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"ferryman"
	"ferryman/dbhooks"
)

// deposed reports whether data are those of a primary that the cluster has fenced or replaced.
// Such data do not start writable even during a pause.
func (e *Engine) deposed(ctx context.Context, st state, cluster dbhooks.ClusterInfo, data string) bool {
	if !ranAsPrimary(data) || !e.interlocked(data) {
		return false
	}
	own, err := e.held(ctx)
	return !st.Primary || st.Fenced || err == nil && outdatedTimeline(cluster, own.place)
}

// handOver clears the interlock, so that the signal files and the operator's settings decide how
// the server starts. A deposed primary gets standby.signal first.
func (e *Engine) handOver(ctx context.Context, st state, cluster dbhooks.ClusterInfo, data string) error {
	if e.deposed(ctx, st, cluster, data) {
		if err := e.forbidWrites(data); err != nil {
			return err
		}
	}
	return clearInterlock(data)
}

// prepareManualStart writes the configuration for a start during a pause. A standby without a
// recovery target is still kept from foreign timelines.
func (e *Engine) prepareManualStart(ctx context.Context, st state, cluster dbhooks.ClusterInfo, data string) ([]setting, error) {
	if there, err := hasData(data); err != nil || !there {
		return nil, errors.Join(err, fmt.Errorf("%w: %s contains no database and the cluster is paused; "+
			"restore a backup there, or run `ferryman resume`", ferryman.ErrConflict, data))
	}
	wasPrimary := ranAsPrimary(data)
	if err := errors.Join(e.handOver(ctx, st, cluster, data), cleanUpAfterCrash(ctx, data)); err != nil {
		return nil, err
	}
	parameters, err := e.parameters()
	if err != nil {
		return nil, err
	}
	e.writeArchiveFiles(data, parameters)
	options, err := e.fixed(ctx)
	if err != nil {
		return nil, err
	}
	if hasAny(data, recoverySignal, backupLabelName) || e.refuseRecoveryTarget(data) != nil {
		options = slices.DeleteFunc(options, func(s setting) bool { return s.name == restoreSetting })
	}
	text := e.configuration(st, data, parameters, options)
	if !wasPrimary { // else a signal file that Ferryman adds would activate a leftover target
		text = without(text, recoveryTargets)
	}
	err = errors.Join(e.savePassword(), e.writeFetchScript(st, data), e.generateConfig(data, text))
	if p, _ := server(data); err == nil && p == nil && ranAsPrimary(data) {
		switch {
		case e.anotherPrimary(ctx, cluster): // the pause may have ended while this host was down
			err = e.prepareStandby(data)
		case e.archiveIsAhead(ctx, data):
			options = append(options, setting{"recovery_target_timeline", "current"})
			err = e.prepareFork(data)
		}
	}
	if err != nil || !hasAny(data, signalName, recoverySignal) {
		return options, err
	}
	limits, err := e.short(ctx, data)
	return append(options, limits...), err
}

// ClusterInfoChanged applies a new dbhooks.ClusterInfo: it permits manual starts during a pause,
// forbids them afterwards, and sets the node's apply delay.
func (e *Engine) ClusterInfoChanged(ctx context.Context) error {
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil {
		return err
	}
	if !cluster.Paused {
		return e.refreshFiles(ctx)
	}
	e.operating.RLock() // waits for a refreshFiles that began before the pause
	defer e.operating.RUnlock()
	st, err := e.load()
	if err != nil || st.Epoch == 0 || e.system(st) == "" {
		return err
	}
	data, err := e.data(ctx)
	if err != nil {
		return err
	}
	return e.handOver(ctx, st, cluster, data)
}

// tendRole is the part of Tend that needs no session.
func (e *Engine) tendRole(ctx context.Context, st state, data string) error {
	err := errors.Join(e.tendRemote(ctx, st, data), e.refreshFiles(ctx))
	if err != nil || st.From == "" && !st.followsRemote() {
		return err
	}
	return e.checkArchivedTimelines(ctx, data)
}

// refreshFiles updates the generated files of a member and undoes what an interrupted operation
// has left. It does nothing while an operation runs.
func (e *Engine) refreshFiles(ctx context.Context) error {
	if !e.operating.TryLock() {
		return nil
	}
	defer e.operating.Unlock()
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil || cluster.Paused {
		return err
	}
	st, err := e.load()
	if err != nil || !st.Primary && st.From == "" && !st.followsRemote() || st.Torn || e.system(st) == "" {
		return err
	}
	data, err := e.data(ctx)
	if err != nil {
		return err
	}
	p, err := server(data)
	switch {
	case err != nil:
		return err
	case p != nil && st.Primary && !st.Fenced && p.isPrimary():
		err = e.protectPrimary(data)
	case ranAsPrimary(data):
		e.setInterlock(data) // if that fails, the next fence or start creates standby.signal
	case !st.Primary && hasAny(data, signalName):
		err = clearInterlock(data)
	}
	if p == nil || hasAny(data, recoverySignal) {
		return err
	}
	e.allowFetch()
	path := filepath.Join(e.cfg.Dir, configName)
	before, _ := os.ReadFile(path) // a missing file counts as a change
	err = errors.Join(err, resumeDelay(p, data), e.writeConfig(ctx, st, data))
	if after, _ := os.ReadFile(path); !bytes.Equal(before, after) {
		err = errors.Join(err, e.signalReload(st, p))
	}
	return err
}
