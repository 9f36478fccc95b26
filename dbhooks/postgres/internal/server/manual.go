package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// isDeposed reports whether data are those of a primary that the cluster has fenced or replaced.
// Such data do not start writable even during a pause.
func (c *Controller) isDeposed(st datadir.State, cluster dbhooks.ClusterInfo, data string) bool {
	if !control.RanAsPrimary(data) || !c.data.Interlocked(data) {
		return false
	}
	own, err := c.data.EndOfWAL()
	return !st.Primary || st.Fenced || err == nil && outdatedTimeline(cluster, own.Position)
}

// allowManualStart clears the interlock, so that the signal files and the operator's settings
// decide how the server starts. A deposed primary gets standby.signal first.
func (c *Controller) allowManualStart(st datadir.State, cluster dbhooks.ClusterInfo, data string) error {
	if c.isDeposed(st, cluster, data) {
		if err := control.ForbidWrites(data); err != nil {
			return err
		}
	}
	return datadir.ClearInterlock(data)
}

// prepareManualStart writes the configuration for a start during a pause. A standby without a
// recovery target is still kept from foreign timelines.
func (c *Controller) prepareManualStart(
	ctx context.Context, st datadir.State, cluster dbhooks.ClusterInfo, data string,
) ([]conf.Setting, error) {
	if there, err := control.HasData(data); err != nil || !there {
		return nil, errors.Join(err, fmt.Errorf("%w: %s contains no database and the cluster is paused; "+
			"restore a backup there, or run `ferryman resume`", model.ErrConflict, data))
	}
	wasPrimary := control.RanAsPrimary(data)
	if err := errors.Join(c.allowManualStart(st, cluster, data), postmaster.CleanUpAfterCrash(ctx, data)); err != nil {
		return nil, err
	}
	parameters, err := c.data.Parameters()
	if err != nil {
		return nil, err
	}
	c.settings.RenewExistingCertificate(ctx)
	c.settings.WriteArchiveFiles(ctx, st, data, parameters)
	options, err := c.settings.CommandLineSettings(ctx)
	if err != nil {
		return nil, err
	}
	if fsutil.HasAny(data, control.RecoverySignal, control.BackupLabelName) || c.data.RefuseRecoveryTarget(data) != nil {
		options = slices.DeleteFunc(options, func(s conf.Setting) bool { return s.Name == conf.RestoreSetting })
	}
	text := c.settings.Render(st, data, parameters, options)
	if !wasPrimary { // else a signal file that Ferryman adds would activate a leftover target
		text = conf.Without(text, conf.RecoveryTargets)
	}
	err = errors.Join(c.dialer.SavePassword(), c.settings.WriteFetchScript(st, data), c.data.GenerateConfig(data, text))
	if p, _ := postmaster.Find(data); err == nil && p == nil && control.RanAsPrimary(data) {
		switch {
		case c.dialer.HasOtherPrimary(ctx, cluster): // the pause may have ended while this host was down
			err = c.prepareStandby(data)
		case c.archive.IsAhead(ctx, data):
			options = append(options, conf.Set("recovery_target_timeline", "current"))
			err = c.settings.PrepareFork(data)
		}
	}
	if err != nil || !fsutil.HasAny(data, control.StandbySignal, control.RecoverySignal) {
		return options, err
	}
	limits, err := c.settings.RequiredLimits(ctx, data)
	return append(options, limits...), err
}

// ClusterInfoChanged applies a new dbhooks.ClusterInfo: it permits manual starts during a pause,
// forbids them afterwards, and sets the node's apply delay.
func (c *Controller) ClusterInfoChanged(ctx context.Context, cluster dbhooks.ClusterInfo) error {
	if !cluster.Paused {
		return c.RefreshFiles(ctx, false)
	}
	c.data.Operations.RLock() // waits for a RefreshFiles that began before the pause
	defer c.data.Operations.RUnlock()
	st, err := c.data.LoadState()
	if err != nil || st.Epoch == 0 || c.data.SystemID(st) == "" || c.data.CheckNotHeld() != nil {
		return err
	}
	data, err := c.data.Path()
	if err != nil {
		return err
	}
	return c.allowManualStart(st, cluster, data)
}

// regenerateEvery is how often the configuration of a steady server is generated although its main
// inputs are the same. Doing that in every round would be a tenth of an idle agent's CPU time.
const regenerateEvery = 10 * time.Second

// configInputs are what the generated configuration mainly depends on, and its text.
type configInputs struct {
	state      datadir.State
	cluster    dbhooks.ClusterInfo
	postmaster int
	text       []byte
	readOnly   bool
}

// RefreshFiles updates the generated files of a member and undoes what an interrupted operation
// has left. It does nothing while an operation runs. steady means that the server is in service.
func (c *Controller) RefreshFiles(ctx context.Context, steady bool) error {
	if !c.data.Operations.TryLock() {
		return nil
	}
	defer c.data.Operations.Unlock()
	cluster, err := dbhooks.ReadClusterInfo(c.cfg.Dir)
	if err != nil || cluster.Paused || c.data.CheckNotHeld() != nil {
		return err
	}
	st, err := c.data.LoadState()
	if err != nil || !st.Primary && st.From == "" && !st.FollowsRemote() || st.Torn || c.data.SystemID(st) == "" {
		return err
	}
	data, err := c.data.Path()
	if err != nil {
		return err
	}
	p, err := postmaster.Find(data)
	switch {
	case err != nil:
		return err
	case p != nil && st.Primary && !st.Fenced && p.IsPrimary():
		err = c.data.ProtectPrimary(data)
	case control.RanAsPrimary(data):
		c.data.SetInterlock(data) // if that fails, the next fence or start creates standby.signal
	case !st.Primary && fsutil.HasAny(data, control.StandbySignal):
		err = datadir.ClearInterlock(data)
	}
	if p == nil || fsutil.HasAny(data, control.RecoverySignal) {
		return err
	}
	c.settings.AllowFetch()
	path := filepath.Join(c.cfg.Dir, conf.GeneratedName)
	before, _ := os.ReadFile(path) // a missing file counts as a change
	err = errors.Join(err, serverconf.ResumeDelay(p, data))
	inputs := configInputs{st, cluster, p.Pid, before, c.data.StopsWrites(data)}
	if steady && time.Since(c.generated) < regenerateEvery && reflect.DeepEqual(inputs, c.generatedFrom) {
		return err
	}
	err = errors.Join(err, c.settings.WriteConfig(ctx, st, data))
	if after, _ := os.ReadFile(path); !bytes.Equal(before, after) {
		err = errors.Join(err, c.settings.SignalReload(st, p))
	} else if err == nil && c.settings.RenewalError() == nil {
		c.generated, c.generatedFrom = time.Now(), inputs
	}
	return err
}

// RemoveInterlock lets the server start without Ferryman. A primary that was fenced or replaced
// will start as a standby. The caller may be root.
func (c *Controller) RemoveInterlock(ctx context.Context) error {
	data, err := c.data.Path()
	if err != nil {
		return fsutil.Ignore(err, fs.ErrNotExist)
	}
	dir, err := os.OpenRoot(data) // root must not follow links out of the directory
	if err != nil {
		return fsutil.Ignore(err, fs.ErrNotExist)
	}
	defer dir.Close()
	info, err := dir.Stat(conf.InterlockName)
	if err != nil || info.Size() == 0 {
		return fsutil.Ignore(err, fs.ErrNotExist)
	}
	st, err := c.data.LoadState()
	if err != nil {
		return err
	}
	if !st.Primary || st.Fenced || c.dialer.HasOtherPrimary(ctx, dbhooks.ClusterInfo{Members: c.access.Members()}) {
		f, err := dir.OpenFile(control.StandbySignal, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err == nil {
			owner := int(info.Sys().(*syscall.Stat_t).Uid)
			err = errors.Join(f.Chown(owner, -1), f.Close(), atomicfile.SyncDir(data))
		}
		if err = fsutil.Ignore(err, fs.ErrExist); err != nil {
			return err
		}
	}
	return errors.Join(dir.Remove(conf.InterlockName), fsutil.Ignore(dir.Remove(conf.ExemptionName), fs.ErrNotExist),
		atomicfile.SyncDir(filepath.Join(data, conf.InterlockDir)))
}
