package runner

import (
	"context"
	"errors"
	"fmt"

	"ferryman/model"
)

// effect is what an operation achieved: its result, the changes to journal together with its
// outcome (note), and an action to run once those are durable (then).
type effect struct {
	result model.Result
	reason string            // as in Outcome
	exit   model.ProcessExit // Outcome.PriorExit
	note   func(*journalState)
	then   func()
}

var (
	errExited      = errors.New("the agent exited during this operation")
	errInterrupted = fmt.Errorf("%w, so the result is unknown; check the state of the service", errExited)
	errLost        = errors.New("the agent's operation journal was lost, so this operation may have run " +
		"partly; check the state of the service; a retry starts it from the beginning")
)

// attempt runs the step. A non-nil doubt means that a previous agent process may have started it,
// so the actual state of the service decides what happens.
//
// Nearly every operation is idempotent and can simply run again. Stage, switch, start, stop and
// depart are so by design. Exit is journaled before it takes effect, so an exit without an outcome
// has not happened. Package dbhooks requires engine operations to be idempotent, and the epoch
// prevents a second promotion. The exceptions are operations that replace data: a partial result
// can look like the old or the new data, and a program started earlier may still be running. They
// are not repeated within the same attempt.
func (r *Runner) attempt(ctx context.Context, s model.Step, doubt error) (effect, error) {
	if doubt != nil {
		switch s.Op {
		case model.OpInitialise:
			w, err := r.service(s)
			if err != nil {
				return effect{}, err
			}
			i, err := w.svc.Engine.Status(ctx)
			if err != nil {
				return effect{}, fmt.Errorf("cannot check whether the database was initialized: %w", err)
			}
			if i.Initialised {
				return effect{result: model.Result{Position: i.Position, History: i.History}}, nil
			}
			return effect{}, doubt
		case model.OpClone, model.OpRewind, model.OpMajorConvert:
			return effect{}, doubt
		}
		if s.Op.InBackupLane() { // the step may be what killed the agent, so the retry must back off
			return effect{}, errExited
		}
	}
	if s.Args.Backup != nil {
		return r.backup(ctx, s)
	}
	if err := r.allowStart(s); err != nil {
		return effect{}, err
	}
	r.deps.Before(ctx, s)
	if s.Op.IsHostTask() {
		return effect{}, r.startHostTask(ctx, s.Op)
	}
	if s.Args.Major != nil {
		return r.major(ctx, s)
	}
	switch s.Op {
	case model.OpInitialise:
		if err := r.checkRepositoryIsUnused(ctx, s); err != nil {
			return effect{}, err
		}
	case model.OpStage:
		return r.stage(ctx, s)
	case model.OpAddPackage:
		return effect{}, r.addPackages(ctx, s.Args.Packages)
	case model.OpUpkeep, model.OpUpkeepStop:
		return r.upkeep(ctx, s)
	case model.OpRestartPooler:
		if r.deps.RestartPooler == nil {
			return effect{}, errors.New("this node has no pooler")
		}
		return effect{}, r.deps.RestartPooler(ctx)
	case model.OpExit:
		return r.exit(s)
	case model.OpDepart:
		return r.depart(ctx, s)
	case model.OpSwitch:
		if s.Service == "" {
			return r.switchAgent(ctx, s)
		}
	}
	w, err := r.service(s)
	if err != nil {
		return effect{}, err
	}
	switch s.Op {
	case model.OpSwitch:
		return w.selectTarget(ctx, s.Args)
	case model.OpStart:
		return w.start(ctx)
	case model.OpStop:
		if why := w.blockers(ctx); len(why) > 0 {
			return effect{result: model.Result{Blockers: why}}, fmt.Errorf("cannot stop %s now: %s", w.svc.Slot, why[0])
		}
		return effect{}, w.stop(ctx)
	case model.OpCheckShutdown:
		return w.checkShutdown(ctx)
	case model.OpShutdown:
		return effect{}, w.shutDown(ctx)
	case model.OpVerify:
		return w.verify(ctx, s.Args)
	case model.OpFence:
		if s.Args.Kill && w.status().Instance.DiskFailed && r.deps.LosingLease() {
			return effect{}, w.fenceWithoutDisk(ctx, s.Args.Epoch)
		}
		if s.Args.Kill {
			return effect{}, w.fence(ctx, s.Args.Epoch)
		}
	case model.OpPromote, model.OpUnfence:
		held, release, err := r.deps.Hold(ctx, s.Args.Epoch)
		if err != nil {
			return effect{}, fmt.Errorf("%s %s: %w", s.Op, w.svc.Slot, err)
		}
		defer release()
		ctx = held
	}
	if w.svc.Engine.Traits().FenceStops && (s.Op == model.OpFence || s.Op == model.OpClone || s.Op == model.OpRewind) {
		return w.runStopping(ctx, s.Op, s.Args)
	}
	return w.do(ctx, s.Op, s.Args)
}

// blockers returns the reasons not to stop the service. They are queried just before a stop,
// because two stops planned at the same time may conflict. An unresponsive database has none.
func (w *watcher) blockers(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, w.r.deps.Answer)
	defer cancel()
	in, err := w.svc.Engine.Status(ctx)
	if err != nil || !in.Running {
		return nil
	}
	return in.Blockers
}

func (r *Runner) service(s model.Step) (*watcher, error) {
	w := r.watcher(s.Service)
	if w == nil {
		return nil, fmt.Errorf("%s: this node has no service %q: %w", s.Op, s.Service, model.ErrInvalid)
	}
	return w, nil
}

// do runs an operation that the engine implements.
func (w *watcher) do(ctx context.Context, op model.Op, args model.Args) (effect, error) {
	if !op.ByEngine() {
		return effect{}, fmt.Errorf("%s: this agent version does not know this operation: %w", op, model.ErrUnsupported)
	}
	if op == model.OpPreflight {
		args.Home = w.homeOf(args)
		args.Rollback = !args.DryRun && w.r.replicatedState().Rollout.Part(model.PartDatabase).Status == model.PartReverting
	}
	result, err := w.svc.Engine.Do(ctx, op, args)
	if errors.Is(err, model.ErrUnsupported) {
		switch op {
		case model.OpDrain, model.OpUndrain, model.OpCheckpoint:
			// These operations are only optimizations, so an engine need not support them.
			return effect{}, nil
		}
	}
	if err != nil {
		return effect{result: result}, fmt.Errorf("%s %s: %w", op, w.svc.Slot, err)
	}
	if op == model.OpPromote || op == model.OpUnfence {
		w.promotions.Add(1)
	}
	e := effect{result: result}
	if op == model.OpConfigure {
		e.note = func(b *journalState) {
			b.service(w.svc.Slot, func(s *selection) {
				s.Selected.Parameters = args.Parameters
				if !result.RestartNeeded {
					s.Launched.Parameters = args.Parameters
				}
			})
		}
	}
	return e, nil
}
