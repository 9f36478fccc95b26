package runner

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/systemd"
)

// selectTarget makes args the target of the next start. The release must be staged; none is needed
// for a version that is not managed.
func (w *watcher) selectTarget(ctx context.Context, args ferryman.Args) (effect, error) {
	// A start that nobody noted yet was made under the old selection.
	if _, err := w.look(ctx); err != nil {
		return effect{}, err
	}
	target := args.Target()
	target.Parameters = maps.Clone(target.Parameters)
	var digest string
	if args.Version == "" {
		// Whoever names no version wants the one that there is.
		now := w.r.journal.selection(w.svc.Slot)
		target.Version, digest = now.Selected.Version, now.Digest
	} else {
		in, err := w.r.find(w.svc.Service.Engine, args.Version, digestOf(args))
		if err != nil {
			return effect{}, err
		}
		if err := w.choose(ctx, in); err != nil {
			return effect{}, err
		}
		digest = in.SHA256
	}
	return effect{note: func(b *book) {
		b.service(w.svc.Slot, func(s *selection) { s.Selected, s.Digest = target, digest })
	}}, nil
}

// firstLook is how soon a start looks again whether the database answers; each pause is twice the
// last, up to Deps.Busy.
const firstLook = 5 * time.Millisecond

// start runs what is selected, and returns when the database answers. One that runs already is left
// alone.
func (w *watcher) start(ctx context.Context) (effect, error) {
	if err := w.ends(ctx); err != nil {
		return effect{}, err
	}
	now, err := w.look(ctx)
	if err != nil {
		return effect{}, err
	}
	if now.Unit.Other != "" {
		return effect{}, fmt.Errorf("cannot start %s: %w: another server is already running: %s", w.svc.Slot, ferryman.ErrConflict, now.Unit.Unfit)
	}
	if !now.Unit.Active && now.Unit.Unfit != "" && w.leads() && w.r.deps.Leased() {
		return effect{}, fmt.Errorf("start %s: %w: %s", w.svc.Slot, ferryman.ErrRefused, now.Unit.Unfit)
	}
	home, err := w.home(ctx)
	if err != nil {
		return effect{}, err
	}
	parameters := ferryman.Args{Parameters: w.r.journal.selection(w.svc.Slot).Selected.Parameters, Home: home}
	var early error
	if !now.Unit.Active && w.svc.Engine.Traits().Can(ferryman.OpConfigure) {
		// From here on the database runs with them whoever starts its unit, the first time too.
		if _, early = w.svc.Engine.Do(ctx, ferryman.OpConfigure, parameters); errors.Is(early, ferryman.ErrInvalid) {
			return effect{}, fmt.Errorf("cannot apply the parameters of %s before starting it: %w", w.svc.Slot, early)
		}
	}
	if err := w.bringUp(ctx, home); err != nil {
		return effect{}, err
	}
	if early != nil { // a program of the user's may be able to only while its database runs
		result, err := w.svc.Engine.Do(ctx, ferryman.OpConfigure, parameters)
		if err == nil && result.RestartNeeded {
			if err = w.stop(ctx); err == nil {
				err = w.bringUp(ctx, home)
			}
		}
		if err != nil {
			return effect{}, fmt.Errorf("cannot apply the parameters of %s: %w; the attempt before startup also failed: %w", w.svc.Slot, err, early)
		}
	}
	if !exitedAbnormally(now.Unit) {
		return effect{exit: ferryman.ExitNormal}, nil
	}
	return effect{exit: ferryman.ExitAbnormal, reason: w.ended(now.Unit)}, nil
}

// bringUp starts the unit, and returns when the database answers.
func (w *watcher) bringUp(ctx context.Context, home string) error {
	sig, err := dbhooks.StopSignal(w.svc.Engine.Traits())
	if err != nil {
		return fmt.Errorf("prepare to start %s: %w", w.svc.Slot, err)
	}
	u := systemd.Unit{Name: w.svc.Unit, LogFile: w.svc.LogFile, StopSignal: sig, StopTimeout: w.svc.StopTimeout}
	c, err := w.svc.Engine.Command(ctx, home)
	if err != nil {
		return fmt.Errorf("prepare to start %s: %w", w.svc.Slot, err)
	}
	u.Exec, u.Env, u.Dir = c.Exec, c.Env, c.Dir
	before := logSize(u.LogFile)
	if err := w.r.deps.Units.Start(ctx, u); err != nil {
		return w.withLog(before, fmt.Errorf("start unit %s: %w", u.Name, err))
	}
	// Most databases answer within milliseconds, and a primary's clients wait for it; some take
	// minutes.
	for again := firstLook; ; again = min(2*again, w.r.deps.Busy) {
		st, err := w.look(ctx)
		if err != nil {
			return w.withLog(before, fmt.Errorf("service %s did not respond after it was started: %w; last status: %s", w.svc.Slot, err, w.status().Instance.Reason))
		}
		launched := w.r.journal.selection(w.svc.Slot).StartID == st.Unit.StartID
		w.mu.Lock()
		unknown := w.problem
		w.mu.Unlock()
		switch {
		case unknown == "" && !st.Unit.Active:
			return w.withLog(before, fmt.Errorf("unit %s exited (%s) before the database accepted connections%s",
				u.Name, st.Unit.Result, w.diagnosis(ctx)))
		case st.Unit.Active && st.Unit.Other == "" && st.Instance.Running && launched:
			return nil
		}
		if err := pause(ctx, again); err != nil {
			return w.withLog(before, fmt.Errorf("service %s did not respond after it was started: %w; last status: %s", w.svc.Slot, err, st.Instance.Reason))
		}
	}
}

// exitedAbnormally reports whether a unit is down and is known not to have exited cleanly.
func exitedAbnormally(u ferryman.UnitState) bool {
	return !u.Active && u.Result != "" && u.Result != systemd.ResultSuccess && u.Result != systemd.ResultUnknown
}

// ended says how a service ended that did not end well; "" when it runs, or that is not known.
func (w *watcher) ended(u ferryman.UnitState) string {
	if !exitedAbnormally(u) {
		return ""
	}
	how := "the previous process exited with " + u.Result
	if w.svc.Killed == nil {
		return how
	}
	if why := w.svc.Killed(u.Since); why != "" {
		how += ": " + why
	}
	return how
}

// home is the directory of the selected release, which is the current one from then on; empty where
// none is managed.
func (w *watcher) home(ctx context.Context) (string, error) {
	selected := w.r.journal.selection(w.svc.Slot)
	if selected.Selected.Version == "" {
		return "", nil
	}
	in, err := w.r.find(w.svc.Service.Engine, selected.Selected.Version, selected.Digest)
	if err != nil {
		return "", err
	}
	if in.Package != nil && w.shares() {
		// The step of another service may have changed the host's package, which no start takes
		// back.
		if now, err := w.r.deps.Store.CurrentOf(in.Engine, w.svc.Slot); err == nil && now.Package != nil {
			return now.Path, nil
		}
	}
	// A unit that systemd knows starts whatever is current; a crash between the switch and its
	// record can have left the two apart.
	return in.Path, w.choose(ctx, in)
}

// homeOf is where the release is that a step asks about; empty while its program is not here, as
// that of a package which is not installed yet.
func (w *watcher) homeOf(args ferryman.Args) string {
	in, err := w.r.find(w.svc.Service.Engine, args.Version, digestOf(args))
	if err != nil || in.Package != nil && in.Version != w.r.journal.selection(w.svc.Slot).Selected.Version {
		return ""
	}
	return in.Path
}

// diagnosis stands in for a log that the agent cannot read: why a start failed, or where that is
// written.
func (w *watcher) diagnosis(ctx context.Context) string {
	if w.svc.LogFile != "" || w.svc.Log != nil {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, w.r.deps.Answer)
	defer cancel()
	if engine, ok := w.svc.Engine.(dbhooks.Diagnoser); ok {
		if why := engine.Diagnose(ctx); why != "" {
			return ": " + why
		}
	}
	return "; see journalctl -u " + w.svc.Unit
}

// withLog adds what the process said last: mostly that is the reason. Up to before, its log file is
// of earlier processes, whose last words would mislead.
func (w *watcher) withLog(before int64, err error) error {
	said := ""
	switch {
	case w.svc.LogFile != "":
		said = logAfter(w.svc.LogFile, before)
	case w.svc.Log != nil:
		said = ferryman.LastLines(w.svc.Log(), maxLog)
	}
	if said == "" {
		return err
	}
	return fmt.Errorf("%w; last lines of the server log:\n%s", err, said)
}

// checkpoint makes the end of what runs a clean one, where the engine can; what it leaves out costs
// time at the next start, and no data. Its error says that a stop would lose some.
func (w *watcher) checkpoint(ctx context.Context) error {
	if !w.status().Instance.Running || !w.svc.Engine.Traits().Can(ferryman.OpCheckpoint) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, w.r.deps.Answer)
	defer cancel()
	if _, err := w.svc.Engine.Do(ctx, ferryman.OpCheckpoint, ferryman.Args{}); errors.Is(err, dbhooks.ErrOnlyCopy) {
		return err
	}
	return nil
}

// stop returns when no process of the unit is left. Whether it may be stopped is the plan's to
// decide, before the step.
func (w *watcher) stop(ctx context.Context) error {
	if err := w.checkpoint(ctx); err != nil {
		return fmt.Errorf("cannot stop %s safely, so it keeps running: %w", w.svc.Slot, err)
	}
	if err := w.r.deps.Units.Stop(ctx, w.svc.Unit); err != nil {
		return fmt.Errorf("stop unit %s: %w", w.svc.Unit, err)
	}
	st, err := w.r.deps.Units.Status(ctx, w.svc.Unit)
	if err != nil {
		return fmt.Errorf("cannot check whether unit %s stopped: %w", w.svc.Unit, err)
	}
	if st.Active {
		return fmt.Errorf("unit %s still has processes after being stopped; check whether something else "+
			"restarts it", w.svc.Unit)
	}
	return nil
}

// succeeds tells that a verify asks who is to become the primary for what it holds, and nothing
// else.
func succeeds(args ferryman.Args) bool { return args.History != "" && args.Engine == "" }

// verify waits until the service is healthy, and fails at once on what waiting cannot change. Of
// who is to become the primary it asks only what it holds: one that holds more than the primary
// follows nobody, and no such replica is healthy.
func (w *watcher) verify(ctx context.Context, args ferryman.Args) (effect, error) {
	want := args.Target()
	successor := succeeds(args)
	if successor && w.svc.Engine.Traits().Can(ferryman.OpVerify) {
		// Nobody writes until it has answered. What does not run yet is waited for below.
		if e, err := w.do(ctx, ferryman.OpVerify, args); err == nil || ctx.Err() != nil {
			return e, err
		}
	}
	for {
		st, err := w.look(ctx)
		if err != nil {
			return effect{}, fmt.Errorf("verify %s: %w; last status: %s", w.svc.Slot, err, w.status().Instance.Reason)
		}
		switch {
		case st.Instance.Version == "": // wait until the server has responded
		case st.Instance.Running && want.Version != "" && st.Instance.Version != want.Version:
			return effect{}, fmt.Errorf("verify %s: the server is running version %s, expected %s", w.svc.Slot, st.Instance.Version, want.Version)
		case st.Instance.Running && !want.Equal(ferryman.Target{}) && st.Launched.RestartGeneration != want.RestartGeneration:
			return effect{}, fmt.Errorf("verify %s: the server was started at restart generation %d, expected %d "+
				"(the generation counts requested restarts)", w.svc.Slot,
				st.Launched.RestartGeneration, want.RestartGeneration)
		case st.Instance.Running && !want.Equal(ferryman.Target{}) && !maps.Equal(st.Launched.Parameters, want.Parameters):
			return effect{}, fmt.Errorf("verify %s: the server was started with different parameters than this step expects", w.svc.Slot)
		case st.Instance.Running && (st.Instance.Healthy || successor):
			if !st.Traits.Can(ferryman.OpVerify) {
				if args.Position > 0 || args.History != "" {
					return effect{}, fmt.Errorf("cannot verify the replication position of %s: %w", w.svc.Slot, ferryman.ErrUnsupported)
				}
				return effect{result: ferryman.Result{Position: st.Instance.Position, History: st.Instance.History}}, nil
			}
			return w.do(ctx, ferryman.OpVerify, args)
		}
		if err := pause(ctx, w.r.deps.Busy); err != nil {
			return effect{}, fmt.Errorf("verify %s: %w; last status: %s", w.svc.Slot, err, st.Instance.Reason)
		}
	}
}

// pause waits for d; its error is why ctx ended before.
func pause(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
