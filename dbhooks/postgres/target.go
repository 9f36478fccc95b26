package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"ferryman"
)

// recoveryTargets are the settings that make recovery stop early or leave the newest timeline.
var recoveryTargets = []string{
	"recovery_target", "recovery_target_lsn", "recovery_target_name", "recovery_target_time",
	"recovery_target_xid", "recovery_target_timeline",
}

// leftoversName lists the recovery targets that were already configured when the data ran as a
// primary, which ignores them, or when Ferryman installed the data. These must not keep a member
// from starting as a standby. Backups skip the file, so restored data have no leftovers.
const leftoversName = interlockDir + "/ferryman-leftover-targets"

// configuredTargets returns the recovery targets in the host's configuration files.
func (e *Engine) configuredTargets(data string) (targets []setting, err error) {
	all, err := e.hostSettings(data)
	if all[interlockSetting] == interlockValue {
		all[interlockSetting] = all[behindInterlock]
	}
	for _, name := range recoveryTargets {
		s := setting{name, all[name]}
		if s.value != "" && s != (setting{"recovery_target_timeline", "latest"}) {
			targets = append(targets, s)
		}
	}
	return targets, err
}

// recordLeftoverTargets declares the configured targets to be leftovers. A failure, as on a full
// disk, keeps the previous list and must not hold up a start or a promotion.
func (e *Engine) recordLeftoverTargets(data string) {
	targets, err := e.configuredTargets(data)
	var text []byte
	for _, s := range targets {
		text = fmt.Appendln(text, s)
	}
	if err == nil && makeInterlockDir(data) == nil {
		_ = keepFile(filepath.Join(data, leftoversName), text)
	}
}

// requestedTargets returns the targets at which an operator expects the next start to stop.
func (e *Engine) requestedTargets(data string) ([]setting, error) {
	if !hasAny(data, signalName, recoverySignal, backupLabelName) {
		return nil, nil
	}
	targets, err := e.configuredTargets(data)
	if len(targets) == 0 || hasAny(data, recoverySignal) {
		return targets, err
	}
	leftovers := map[string]string{}
	unread := readSettings(filepath.Join(data, leftoversName), leftovers, 0)
	if errors.Is(unread, fs.ErrNotExist) && !hasAny(data, backupLabelName) {
		// Earlier releases keep no list, and keep standby.signal on the primary.
		if c, _ := readControl(data); c.state != inReplica && c.state != shutDownInReplica {
			return nil, err
		}
	}
	return slices.DeleteFunc(targets, func(s setting) bool { return leftovers[s.name] == s.value }), err
}

// refuseRecoveryTarget fails if an operator has prepared a point-in-time recovery. A member would
// replay past the target.
func (e *Engine) refuseRecoveryTarget(data string) error {
	targets, err := e.requestedTargets(data)
	if len(targets) == 0 {
		return err
	}
	return fmt.Errorf("%w: data directory %s is set up for point-in-time recovery (%s), but a "+
		"cluster member must replay all WAL; run `ferryman pause` before "+
		"starting PostgreSQL, or remove the setting", ferryman.ErrConflict, data, targets[0])
}

// targetWarnings returns a warning if a target would keep a running standby from restarting.
func (e *Engine) targetWarnings(in info, data string) []string {
	if in.Target == "" && !hasAny(data, leftoversName) { // adopted, or started by an earlier release
		e.recordLeftoverTargets(data)
	}
	targets, _ := e.requestedTargets(data) // configProblem reports unreadable files
	if !in.Replica || len(targets) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("a recovery target is configured (%s), so this standby's next start "+
		"will be refused; remove the setting, or run `ferryman pause` before restarting it", targets[0])}
}

// describeLimitPause corrects the status of a server that has a recovery target, but has paused
// because the WAL needs a higher limit. It must not pass for the result of the recovery, and a
// promotion would make it exit.
func (e *Engine) describeLimitPause(ctx context.Context, c *client, in info, data string, out *ferryman.Instance) {
	if !in.Paused || in.Target == "" {
		return
	}
	running, err := c.settings(ctx, limits)
	needed := e.recordedLimits(ctx, data)
	switch {
	case err != nil || needed == nil:
		out.Reason = "recovery is paused, and the agent cannot determine whether it has reached its target"
	case hasLowerLimit(running, needed):
		out.Reason = "recovery has not reached its target (" + in.Target + "): it is paused because the " +
			"WAL needs a higher limit such as max_connections; during a `ferryman pause`, restart " +
			"PostgreSQL's unit with systemctl, which raises the limit and continues"
	default:
		return
	}
	out.Healthy, out.History, out.Position = false, "", 0 // as while it is replaying
}

// restoreTargets puts back the targets that a failed promotion has removed or declared leftovers.
// The next start would otherwise recover to another point.
func restoreTargets(data string, targets []setting) error {
	if len(targets) == 0 || !hasAny(data, signalName, recoverySignal) {
		return nil
	}
	return errors.Join(editAuto(data, recoveryTargets, targets...), keepFile(filepath.Join(data, leftoversName), nil))
}
