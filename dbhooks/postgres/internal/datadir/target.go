package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/model"
)

// LeftoversName lists the recovery targets that were already configured when the data ran as a
// primary, which ignores them, or when Ferryman installed the data. These must not keep a member
// from starting as a standby. Backups skip the file, so restored data have no leftovers.
const LeftoversName = conf.InterlockDir + "/ferryman-leftover-targets"

// configuredTargets returns the recovery targets in the host's configuration files.
func (d *Dir) configuredTargets(data string) (targets []conf.Setting, err error) {
	all, err := d.HostSettings(data)
	if all[conf.InterlockSetting] == conf.InterlockValue {
		all[conf.InterlockSetting] = all[conf.BehindInterlock]
	}
	for _, name := range conf.RecoveryTargets {
		s := conf.Set(name, all[name])
		if s.Value != "" && s != (conf.Set("recovery_target_timeline", "latest")) {
			targets = append(targets, s)
		}
	}
	return targets, err
}

// RecordLeftoverTargets writes the configured recovery targets to LeftoversName. A failure, as on a
// full disk, keeps the previous list and must not hold up a start or a promotion.
func (d *Dir) RecordLeftoverTargets(data string) {
	targets, err := d.configuredTargets(data)
	if err == nil && makeInterlockDir(data) == nil {
		_ = fsutil.EnsureFile(filepath.Join(data, LeftoversName), conf.Append(nil, targets...))
	}
}

// RequestedTargets returns the targets at which an operator expects the next start to stop.
func (d *Dir) RequestedTargets(data string) ([]conf.Setting, error) {
	if !fsutil.HasAny(data, control.StandbySignal, control.RecoverySignal, control.BackupLabelName) {
		return nil, nil
	}
	targets, err := d.configuredTargets(data)
	if len(targets) == 0 || fsutil.HasAny(data, control.RecoverySignal) {
		return targets, err
	}
	leftovers := map[string]string{}
	unread := conf.ReadSettings(filepath.Join(data, LeftoversName), leftovers, 0)
	if errors.Is(unread, fs.ErrNotExist) && !fsutil.HasAny(data, control.BackupLabelName) {
		// Earlier releases keep no list, and keep standby.signal on the primary.
		if c, _ := control.Read(data); c.State != control.InArchiveRecovery && c.State != control.ShutDownInRecovery {
			return nil, err
		}
	}
	return slices.DeleteFunc(targets, func(s conf.Setting) bool { return leftovers[s.Name] == s.Value }), err
}

// RefuseRecoveryTarget fails if an operator has prepared a point-in-time recovery. A member would
// replay past the target.
func (d *Dir) RefuseRecoveryTarget(data string) error {
	targets, err := d.RequestedTargets(data)
	if len(targets) == 0 {
		return err
	}
	return fmt.Errorf("%w: data directory %s is set up for point-in-time recovery (%s), but a "+
		"cluster member must replay all WAL; run `ferryman pause` before "+
		"starting PostgreSQL, or remove the setting", model.ErrConflict, data, targets[0])
}

// RestoreTargets puts back the targets that a failed promotion has removed or declared leftovers.
// The next start would otherwise recover to another point.
func RestoreTargets(data string, targets []conf.Setting) error {
	if len(targets) == 0 || !fsutil.HasAny(data, control.StandbySignal, control.RecoverySignal) {
		return nil
	}
	return errors.Join(conf.EditAuto(data, conf.RecoveryTargets, targets...),
		fsutil.EnsureFile(filepath.Join(data, LeftoversName), nil))
}
