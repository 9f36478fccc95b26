package changes

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/cmd/agent/internal/support/preview"
	"ferryman/model"
	"ferryman/render"
)

// majorOf returns the major version of a version number, or 0 if it is not one.
func majorOf(version string) int {
	return model.Goal{Target: model.Target{Version: version}}.Major()
}

// packageFor returns the package name for version, such as postgresql-17 for postgresql-15 and
// 17.2. For a bare "17", the error then lists the right versions.
func packageFor(name, version string) string {
	return model.PackageForMajor(name, majorOf(version+"."))
}

// checkMajor reports whether reaching goal takes a major upgrade, with an error if the flags or the
// cluster do not allow it.
func (u *upgrader) checkMajor(goal model.Goal) (bool, error) {
	s := u.before.State
	primary, _ := u.before.View.Nodes[s.Primary.Node].Status.Service(s.Primary.Slot)
	running := primary.Instance.Version
	major := !u.agent && preview.NeedsMajorUpgrade(u.before, goal)
	key := model.ReleaseKey(primary.Engine, goal.Target.Version)
	quarantined := slices.ContainsFunc(slices.Collect(maps.Values(s.Quarantined)), func(q model.Quarantine) bool { return q.Key == key })
	switch unset := s.Complete[model.PartDatabase].Target.Version == ""; {
	case !u.agent && unset && primary.Traits.MajorUpgrades && majorOf(running) > 0 && goal.Major() > majorOf(running):
		return true, fmt.Errorf("%w: no version is set, so a failed major upgrade could not return to one; first "+
			"run `ferryman upgrade %s`, which restarts the databases in turn", model.ErrRefused, running)
	case major && quarantined:
		return true, fmt.Errorf("%w: %s is quarantined; first run `ferryman rollout lift %[2]s`", model.ErrRefused, key)
	case !major && u.rehearse:
		return false, fmt.Errorf("%w: --rehearse is for major upgrades of PostgreSQL, and the change to %s is "+
			"not one; use --dry-run", model.ErrInvalid, goal.Target.Version)
	case u.approve != 0 && u.approve != goal.Major():
		return major, fmt.Errorf("%w: --approve %d does not match version %s", model.ErrInvalid, u.approve, goal.Target.Version)
	case u.rehearse && !isSettled(s):
		return true, fmt.Errorf("%w: the cluster has not reached its desired state, so it could not be left as it "+
			"is; finish the rollout, or set the versions that are running (see `ferryman rollout status`)", model.ErrRefused)
	}
	return major, nil
}

// isSettled reports whether publishing the active desired state again would change nothing.
func isSettled(s model.State) bool {
	return !s.Rollout.Open() && !s.Stale() && !slices.ContainsFunc(model.Parts[:], func(p model.Part) bool {
		return !s.Desired(p).Target.Equal(s.Complete[p].Target)
	})
}

// hasHalted reports whether a failed major upgrade has halted the rollout.
func hasHalted(s model.State) bool {
	return s.Major.In(model.MajorFailed) && s.Rollout.Part(model.PartDatabase).Status == model.PartHalted
}

// upgradeMajor publishes the version, follows the rehearsal and has the upgrade approved. If the
// upgrade is not to take place, the version is withdrawn, so that it blocks no later rollout.
func (u *upgrader) upgradeMajor(label string, r model.Release) error {
	settled := isSettled(u.before.State)
	original, err := u.startingText()
	if err != nil {
		return err
	}
	var consent []edit.Assignment
	if u.rehearse {
		cli.Say(u.cmd, "these changes last only for the rehearsal; the upgrade will not be approved:")
		consent = append(consent, edit.Assignment{Key: "rollout.majorUpgrade.approve", Remove: true})
	}
	err = u.rollOut(label, r, false, consent...)
	if err != nil || u.dry || u.out != "" {
		return err
	}
	var failedBefore uint64
	if s := u.before.State; hasHalted(s) && s.Major.To.Generation == u.published { // nothing was published
		cli.Say(u.cmd, "the last attempt failed, and is repeated: %s", model.Brief(s.Major.Reason))
		failedBefore, err = s.Major.ID, u.Submit(u.cmd, u.client, model.Request{Kind: model.RequestContinue})
	}
	if err != nil || u.noWait && u.approve == 0 {
		return err
	}
	rehearsed, err := u.awaitRehearsal(failedBefore)
	m := rehearsed.State.Major
	switch {
	case err != nil:
	case u.rehearse:
		cli.Say(u.cmd, "the rehearsal passed; `ferryman upgrade %s` repeats it, and then asks whether to upgrade", label)
	case render.AwaitsApproval(rehearsed.State):
		err = u.approveUpgrade(m)
	}
	failed := err != nil && hasHalted(rehearsed.State)
	if settled && (u.rehearse || failed || errors.Is(err, cli.ErrDeclined)) {
		if err := u.withdrawVersion(original); err != nil {
			return fmt.Errorf("cannot withdraw version %s: %w; run `ferryman desired set database.version=%s`",
				label, err, u.from)
		}
		if failed {
			return fmt.Errorf("%w: the rehearsal failed: %s\nfix that, and repeat the command", model.ErrRefused, m.Reason)
		}
		return err
	}
	if errors.Is(err, cli.ErrDeclined) {
		return errAwaitsApproval
	} else if err != nil || u.noWait {
		return err
	}
	return u.followUpgrade(rehearsed.State)
}

// followUpgrade prints the progress of an approved upgrade, and returns the result of its rollout.
func (u *upgrader) followUpgrade(rehearsed model.State) error {
	progress, watch, seen := progressLog{cmd: u.cmd}, u.watch(), rehearsed.LastEvent
	last, err := u.Await(u.cmd, u.client, 0, func(r model.Report) (bool, error) {
		if render.AwaitsApproval(r.State) && r.State.LastEvent <= rehearsed.LastEvent { // older than the approval
			return false, nil
		}
		if r.State.Major.In(model.MajorPreparing) {
			progress.print("preparing; clients are not affected yet")
		}
		for _, e := range r.State.Events {
			if e.Seq > seen && (e.Kind == "major" || e.Kind == "writes") {
				cli.Say(u.cmd, "%s", model.Brief(e.Text))
			}
		}
		seen = max(seen, r.State.LastEvent)
		progress.printWaits(r, "major-upgrade", "backup", "window", "paused", "frozen", "unmanaged", "backoff", "finalize")
		return watch.done(r)
	})
	switch back := last.WayBack(); {
	case errors.Is(err, cli.ErrStillWaiting), err != nil && u.cmd.Context().Err() != nil:
		return fmt.Errorf("%w; the upgrade continues, see `ferryman rollout status --watch`", err)
	case err != nil:
		return err
	case back != nil:
		cli.Say(u.cmd, "%s stays on %s as the reserve: `ferryman rollout undo` returns to that version, and "+
			"`ferryman rollout release-reserve` makes the upgrade final", back.Reserve, back.Version)
	}
	cli.Say(u.cmd, "the cluster runs %s", last.State.Complete[model.PartDatabase].Target.Version)
	return nil
}

// awaitRehearsal waits until the rehearsal for the published desired state has ended, and prints
// its findings. It ignores the upgrade with the ID failedBefore, which is being repeated.
func (u *upgrader) awaitRehearsal(failedBefore uint64) (model.Report, error) {
	progress, watch := progressLog{cmd: u.cmd}, u.watch()
	ours := func(s model.State) bool {
		return s.Major != nil && s.Major.To.Generation == u.published && !s.Major.In(model.MajorRehearsing) &&
			s.Major.ID != failedBefore
	}
	r, err := u.Await(u.cmd, u.client, 0, func(r model.Report) (bool, error) {
		if hasHalted(r.State) && r.State.Major.ID == failedBefore && r.State.LastEvent <= u.before.State.LastEvent {
			return false, nil // the report is older than the request
		}
		if ours(r.State) && r.State.Major.Open() {
			return true, nil
		}
		if r.State.Major.In(model.MajorRehearsing) {
			progress.print("rehearsing the upgrade; clients are not affected")
		}
		progress.printWaits(r, "major-upgrade", "paused", "frozen", "unmanaged", "supersede", "backoff")
		return watch.done(r)
	})
	switch {
	case ours(r.State):
		return r, errors.Join(err, render.Findings(u.cmd.OutOrStdout(), r, cli.RenderStyle(u.cmd.OutOrStdout())))
	case u.cmd.Context().Err() != nil:
		err = errors.New("interrupted")
		if !u.rehearse {
			err = fmt.Errorf("%w; the rehearsal goes on, and `ferryman rollout continue` or `ferryman rollout abort` then decides", err)
		}
	case errors.Is(err, cli.ErrStillWaiting):
		err = fmt.Errorf("the rehearsal has not finished: %w", err)
	}
	r.State.Major = nil // it is an earlier one, or has no result yet
	return r, err
}

// approveUpgrade sends the approval if --approve or the operator gives it. --yes does not, because
// it is typed before the findings are known, and would let a mistyped version stop the cluster.
func (u *upgrader) approveUpgrade(m *model.MajorUpgrade) error {
	question := fmt.Sprintf("Upgrade to %s, and block writes for about %s?", m.To.Target.Version, m.Downtime())
	if m.Source == "" { // a standby cluster
		question = fmt.Sprintf("Change to %s, and clone each node again?", m.To.Target.Version)
	}
	switch {
	case u.approve != 0 && len(m.Risks()) == 0:
	case u.yes || !cli.IsTerminal(u.cmd.InOrStdin()):
		if u.approve != 0 {
			cli.Say(u.cmd, "--approve does not cover the risks that the rehearsal has found")
		}
		return errAwaitsApproval
	case !cli.Agreed(u.cmd, question):
		return cli.ErrDeclined
	}
	switch now, err := u.Report(u.cmd, u.client); {
	case err != nil:
		return err
	case now.State.Major.ID != m.ID || !now.State.Major.Open() || !slices.Equal(now.State.Major.Risks(), m.Risks()):
		return fmt.Errorf("%w: the upgrade has changed since these findings; see `ferryman rollout status`", model.ErrConflict)
	case !now.State.Major.Approved.IsZero():
		return nil
	}
	if err := u.Submit(u.cmd, u.client, model.Request{Kind: model.RequestContinue}); err != nil {
		return err
	}
	cli.Say(u.cmd, "the upgrade is approved; it continues if this command is interrupted")
	return nil
}

// withdrawVersion publishes the original text of the desired state again, which cancels the
// upgrade.
func (u *upgrader) withdrawVersion(original []byte) error {
	err := u.withdraw(func(s model.State, _ []byte) ([]byte, error) {
		if s.Major.Open() && s.Major.To.Generation == u.published && !s.Major.Approved.IsZero() {
			return nil, errors.New("someone else has approved the upgrade")
		}
		return original, nil
	})
	if err == nil {
		cli.Say(u.cmd, "the desired state names %s again (generation %d); no database was stopped", u.from, u.published)
	}
	return err
}
