package runner

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
	"ferryman/upgrade/install"
)

// Runner executes steps on this node and observes its services.
type Runner struct {
	tending   atomic.Int32 // rounds of upkeep in progress
	departing atomic.Bool  // a departure has been attempted

	deps    Deps
	log     *slog.Logger
	journal *journal
	// generation is the agent's restart generation when this process began.
	generation uint64
	watchers   []*watcher

	mu      sync.Mutex
	ctx     context.Context // parent of all attempts; nil while Loop does not run
	running map[uint64]*attempt
	work    sync.WaitGroup // attempts and watchers; only added to under mu while ctx is set

	board statusBoard
	lane  backupLane
}

// attempt is a running step.
type attempt struct {
	step   model.Step
	began  time.Time
	cancel context.CancelCauseFunc
}

var (
	errShutdown = errors.New("the agent is shutting down")
	errDeadline = errors.New("the operation timed out")
)

// New reads the journal and returns a Runner, which does nothing until Loop is called.
func New(deps Deps) (*Runner, error) {
	r := &Runner{deps: deps.withDefaults(), log: deps.Log, running: map[uint64]*attempt{}}
	r.lane.lock = make(chan struct{}, 1)
	var slots []string
	for _, s := range deps.Services {
		if slices.Contains(slots, s.Slot) {
			return nil, fmt.Errorf("two services are named %q: %w", s.Slot, model.ErrInvalid)
		}
		slots = append(slots, s.Slot)
		r.watchers = append(r.watchers, newWatcher(r, s))
	}
	var err error
	if r.journal, err = openJournal(deps.Journal, slots); err != nil {
		return nil, err
	}
	if err := r.adoptCurrentReleases(); err != nil {
		return nil, err
	}
	r.journal.read(func(b *journalState) { r.generation = b.Agent })
	r.board.init()
	r.observeStore()
	r.publish()
	return r, nil
}

// RestartGeneration returns the restart generation under which this agent process started.
func (r *Runner) RestartGeneration() uint64 { return r.generation }

// Departed returns why this node permanently left its cluster, or "". An agent that has left must
// not start again on the same data directory.
func (r *Runner) Departed() string {
	var why string
	r.journal.read(func(b *journalState) { why = b.Departed })
	return why
}

// Loop observes the services until ctx is done, and returns when all of the Runner's goroutines
// have exited. Interrupted attempts stay recorded as started, for the next agent to resolve.
func (r *Runner) Loop(ctx context.Context) error {
	// Use a separate context, so that attempts see errShutdown as the cause of cancellation.
	inner, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	r.mu.Lock()
	r.ctx = inner
	for _, w := range r.watchers {
		r.work.Go(func() { w.run(inner) })
		r.work.Go(func() { w.tend(inner) })
		r.work.Go(func() { w.checkPeers(inner) })
		r.work.Go(func() { w.watchUpkeep(inner) })
		r.work.Go(func() { w.probeDisk(inner) })
		r.work.Go(func() { w.watchDrift(inner) })
		r.work.Go(func() { w.restartWithoutLeader(inner) })
		r.work.Go(func() { w.reopenWithoutLeader(inner) })
	}
	if len(r.watchers) > 0 {
		r.work.Go(func() { r.forwardUnitChanges(inner) })
	}
	r.mu.Unlock()

	<-ctx.Done()
	r.mu.Lock()
	r.ctx = nil
	cancel(errShutdown)
	r.mu.Unlock()
	r.work.Wait()
	r.journal.writeIfDue(time.Now().Add(writeRetryInterval))
	return nil
}

// forwardUnitChanges wakes every watcher when the state of any unit may have changed.
func (r *Runner) forwardUnitChanges(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case _, ok := <-r.deps.Units.Changed():
			if !ok {
				return
			}
			for _, w := range r.watchers {
				w.requestObservation()
			}
		}
	}
}

// Run starts an attempt or returns its recorded state, without waiting. The caller must have
// checked that the step is committed, open and meant for this node. After an error nothing was
// started, and the call can be repeated. ErrConflict means that another step is running on the same
// service.
func (r *Runner) Run(s model.Step) (model.Outcome, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if a, ok := r.running[s.ID]; ok {
		return model.Outcome{Step: s.ID, Status: model.StatusRunning, Began: a.began}, nil
	}
	before, known := r.journal.entry(s.ID)
	if known && before.ended() {
		return before.Outcome, nil
	}
	if s.Op.ByLeader() {
		return model.Outcome{}, fmt.Errorf("operation %d (%s) must be run by the Raft leader: %w", s.ID, s.Op, model.ErrInvalid)
	}
	if r.ctx == nil {
		return model.Outcome{}, fmt.Errorf("cannot start operation %d (%s): %w: this agent is "+
			"starting or stopping", s.ID, s.Op, model.ErrUnavailable)
	}
	if why := r.Departed(); why != "" {
		return model.Outcome{}, fmt.Errorf("cannot start operation %d (%s): %w: this node has left "+
			"the cluster (%s)", s.ID, s.Op, model.ErrConflict, why)
	}
	if other := r.conflictingAttempt(s); other != nil {
		return model.Outcome{}, fmt.Errorf("cannot start operation %d (%s): %w: the earlier "+
			"operation %d (%s) is still running on %s", s.ID, s.Op, model.ErrConflict,
			other.step.ID, other.step.Op, s.Service)
	}

	// The result is unknown for a step that an earlier process started, and for the first step
	// after the journal was lost.
	var doubt error
	if known {
		doubt = errInterrupted
	}
	began := time.Now()
	e := entry{Step: s.ID, Op: s.Op, Service: s.Service, Attempt: s.Attempt,
		Outcome: model.Outcome{Step: s.ID, Status: model.StatusRunning, Began: began}}
	r.journal.read(func(b *journalState) {
		if !known && slices.Contains(b.Doubt, s.Service) {
			doubt = errLost
		}
	})
	if !known {
		begin := func(b *journalState) { b.begin(e) }
		if movesPrimary(s.Op) || r.startsPrimary(s) {
			r.journal.updateInMemory(begin)
		} else if err := r.journal.updateDurably(begin); err != nil {
			r.publish()
			return model.Outcome{}, fmt.Errorf("operation %d (%s) was not started: %w", s.ID, s.Op, err)
		}
	} else {
		began = before.Outcome.Began
	}
	r.start(s, began, doubt)
	return model.Outcome{Step: s.ID, Status: model.StatusRunning, Began: began}, nil
}

// movesPrimary reports whether op is part of a switchover or failover. Such steps start without
// waiting for the journal, because writes are blocked and the disk may be full or broken. They are
// safe to repeat after an agent restart, since they are idempotent and the marker rejects old
// epochs.
func movesPrimary(op model.Op) bool {
	switch op {
	case model.OpFence, model.OpUnfence, model.OpPreflight, model.OpVerify, model.OpPromote, model.OpFollow:
		return true
	}
	return false
}

// startsPrimary reports whether s starts the recorded primary. Writes are blocked until that has
// succeeded or failed, because no failover gives up a primary that has not been tried.
func (r *Runner) startsPrimary(s model.Step) bool {
	return s.Op == model.OpStart && s.Node != "" && r.deps.State != nil && r.deps.State().Primary.Node == s.Node
}

// reportsBeforeSync reports whether op's outcome is published before the journal is synced. Fence
// and verify run while writes are blocked, so they leave the disk to the Raft log and the database.
// Promote and unfence are journaled first, because data-loss detection relies on their outcomes.
func reportsBeforeSync(op model.Op) bool { return op == model.OpFence || op == model.OpVerify }

// conflictingAttempt returns the attempt running on the service of s, or nil. Node-level steps can
// run concurrently with any other step.
func (r *Runner) conflictingAttempt(s model.Step) *attempt {
	if s.Service == "" {
		return nil
	}
	for _, a := range r.running {
		if a.step.Service == s.Service {
			return a
		}
	}
	return nil
}

// start runs the attempt in a goroutine that Loop waits for. r.mu is held.
func (r *Runner) start(s model.Step, began time.Time, doubt error) {
	limit := s.Deadline
	if limit <= 0 {
		limit = model.DefaultStepDeadline
	}
	ctx, cancel := context.WithCancelCause(r.ctx)
	r.running[s.ID] = &attempt{step: s, began: began, cancel: cancel}
	r.publish()
	if w := r.watcher(s.Service); w != nil {
		w.requestObservation()
	}
	r.work.Go(func() {
		defer cancel(nil)
		if s.Args.Backup != nil { // it has its own measure of progress
			r.execute(ctx, s, began, doubt)
			return
		}
		ctx, stop := r.withStepDeadline(ctx, s.Service, limit.Std())
		defer stop()
		r.execute(ctx, s, began, doubt)
	})
}

// withStepDeadline returns a context that is cancelled at the step's deadline. The deadline is
// extended while the database makes progress on work that depends on the data size, such as loading
// or saving.
func (r *Runner) withStepDeadline(ctx context.Context, slot string, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	w := r.watcher(slot)
	r.work.Go(func() {
		timer := time.NewTimer(limit)
		defer timer.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-timer.C:
			}
			rest := time.Duration(0)
			if w != nil {
				rest = limit - time.Since(w.lastMoved())
			}
			if rest <= 0 {
				cancel(errDeadline)
				return
			}
			timer.Reset(rest)
		}
	})
	return ctx, func() { cancel(nil) }
}

// Cancel interrupts the attempt of a step that the leader has closed, if it is running. Otherwise
// the attempt would block its service until its deadline.
func (r *Runner) Cancel(step uint64, why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if a, ok := r.running[step]; ok {
		a.cancel(fmt.Errorf("the Raft leader cancelled the operation: %s", why))
	}
}

// execute runs one attempt and records its outcome.
func (r *Runner) execute(ctx context.Context, s model.Step, began time.Time, doubt error) {
	log := r.log.With("step", s.ID, "op", s.Op, "service", s.Service, "attempt", s.Attempt)
	log.Info("step started", "again", doubt != nil)
	if w := r.watcher(s.Service); w != nil {
		w.cancelUnplanned()
	}
	e, err := r.attempt(ctx, s, doubt)
	if err != nil && errors.Is(context.Cause(ctx), errShutdown) {
		log.Info("an operation was interrupted by the agent's shutdown; its result will be checked "+
			"after the restart", "err", err)
		r.drop(s.ID)
		return
	}
	// Observe the effect before reporting the outcome, or the leader would plan on stale state.
	if s.Op != model.OpVerify || !checksCandidate(s.Args) { // verifying a candidate changes nothing
		r.observeAfterStep(s)
	}

	out := model.Outcome{
		Step: s.ID, Status: model.StatusDone, Reason: e.reason, PriorExit: e.exit, Result: e.result,
		Began: began, Ended: time.Now(),
	}
	if s.After > 0 {
		out.Told = &model.Place{History: s.Args.History, Position: s.Args.Position}
	}
	if err == nil && e.note != nil {
		// The step's changes count only once they are durable, together with its outcome.
		err = r.journal.updateDurably(func(b *journalState) { e.note(b); b.end(out) })
	} else if err == nil {
		r.recordOutcome(s, out)
	}
	if err != nil {
		out.Status, out.Reason = model.StatusFailed, failureReason(ctx, err)
		if r.replicatedState().Format >= model.FormatInPlace {
			out.Result.NoRoom, out.Result.Interrupted = errors.Is(err, dbhooks.ErrNoRoom), errors.Is(err, errExited)
		}
		if host := (install.NotReady{}); errors.As(err, &host) {
			out.Result.Blockers = []string{model.Brief(host.Error())}
		} else if blocked, ok := errors.AsType[*dbhooks.BlockedError](err); ok {
			out.Result.Blockers = blocked.Reasons
		}
		r.recordOutcome(s, out)
	}
	log.Info("step finished", "status", out.Status, "reason", out.Reason, "took", out.Ended.Sub(out.Began))
	r.drop(s.ID)
	if err == nil && e.then != nil {
		e.then()
	}
}

// recordOutcome records an outcome. The outcome is reported even if the write fails: after a crash,
// the step is requested again and resolved from the observed state.
func (r *Runner) recordOutcome(s model.Step, out model.Outcome) {
	r.journal.updateInMemory(func(b *journalState) { b.end(out) })
	if reportsBeforeSync(s.Op) {
		r.journal.writeLater()
	} else if err := r.journal.write(); err != nil {
		r.log.Error("could not write the result of an operation to the agent's journal file", "step", s.ID, "err", err)
	}
}

func (r *Runner) drop(step uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.running, step)
	r.publish()
}

// maxReason limits the size in bytes of a failure reason, which is committed to the Raft log.
const maxReason = 3 << 10

func failureReason(ctx context.Context, err error) string {
	text := err.Error()
	if cause := context.Cause(ctx); cause != nil && !errors.Is(err, cause) {
		// The engine saw only a cancelled context; add the cause for the operator.
		text = fmt.Sprintf("%v: %s", cause, text)
	}
	if len(text) > maxReason {
		text = strings.ToValidUTF8(text[:maxReason/3], "") + " … " + model.LastLines(text, maxReason/2)
	}
	return text
}

func (r *Runner) watcher(slot string) *watcher {
	for _, w := range r.watchers {
		if w.svc.Slot == slot {
			return w
		}
	}
	return nil
}

// observeAfterStep observes what the step may have changed: its service (all services for a
// departure) and the release store.
func (r *Runner) observeAfterStep(s model.Step) {
	for _, w := range r.watchers {
		if w.svc.Slot == s.Service || s.Op == model.OpDepart {
			_, _ = w.freshStatus(r.loopContext())
		}
	}
	// A start installs the selected version if the host has a different one.
	if s.Op == model.OpStage || s.Op == model.OpSwitch || s.Op == model.OpStart {
		r.observeStore()
	}
}

// loopContext returns a context for observations that must outlive an attempt's deadline.
func (r *Runner) loopContext() context.Context {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ctx == nil {
		ended, cancel := context.WithCancel(context.Background())
		cancel()
		return ended
	}
	return r.ctx
}

// runningSteps returns the ids of the attempts that run. r.mu is held.
func (r *Runner) runningSteps() []uint64 { return slices.Sorted(maps.Keys(r.running)) }

// isBusy reports whether a step is running on the service.
func (r *Runner) isBusy(slot string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range r.running {
		if a.step.Service == slot {
			return true
		}
	}
	return false
}

// isPromoting reports whether a promote step is running on the service.
func (r *Runner) isPromoting(slot string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	a := r.conflictingAttempt(model.Step{Service: slot})
	return a != nil && a.step.Op == model.OpPromote
}
