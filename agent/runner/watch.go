package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/systemd"
)

// watcher observes one service. At most one status query is in flight, however long it takes.
type watcher struct {
	r   *Runner
	svc Service

	wake chan struct{}
	asks chan chan struct{}

	// late delivers the result of a query that timed out. Only run uses it.
	late chan statusReply
	own  atomic.Pointer[unitProcess]
	// Only run uses these.
	output      outputError
	unitChecked time.Time
	unitKnown   bool
	created     time.Time
	// alive is the StartID of a server that has responded or that predates this agent. A server
	// with another StartID accepts no writes, because only a server that has responded is promoted.
	alive *string
	// promotions counts completed promote and unfence operations. promotionsSeen is its value when
	// the last successful observation began.
	promotions     atomic.Uint64
	promotionsSeen uint64

	unplanned atomic.Pointer[unplanned]
	// writableIn is the last epoch in which this agent has seen the database accept writes.
	writableIn atomic.Uint64

	mu       sync.Mutex
	instance model.Instance
	place    model.Place // the last position that the database reported
	unit     model.UnitState
	problem  string
	drift    []string  // warnings about the installed package
	heard    bool      // the database has responded since this agent started
	replied  time.Time // when the engine last gave a complete report
	moved    time.Time // when Instance.Work last made progress
	pace     pace      // of Instance.Work
	ending   string    // the start whose server an operation has stopped
	upstream upstream
	probes   []model.Probe
	peers    *model.PeerCheck
}

// upstream is the address from which a process was last seen to replicate.
type upstream struct {
	process unitProcess
	address string
}

// after returns u updated by an observation. Any restart of the server clears the address; a server
// that hangs or reports no PID for a while keeps it.
func (u upstream) after(unit model.UnitState, in model.Instance) upstream {
	now := unitProcess{unit.StartID, cmp.Or(in.PID, u.process.pid)}
	switch {
	case in.Running && in.Streaming:
		return upstream{now, in.Following}
	case now != u.process, !unit.Active && !in.Running:
		return upstream{}
	}
	return u
}

type statusReply struct {
	instance model.Instance
	err      error
}

// NotObserved is the Instance.Reason of a service before its first observation.
const NotObserved = model.NotObserved

func newWatcher(r *Runner, s Service) *watcher {
	w := &watcher{
		r: r, svc: s, wake: make(chan struct{}, 1), asks: make(chan chan struct{}), created: time.Now(),
		// Assume that an unobserved service has data, so that nothing overwrites it.
		instance: model.Instance{Initialised: true, Reason: NotObserved},
	}
	if s.Unfit != nil {
		w.unit.Unfit = fmt.Sprintf("the agent has not checked the state of unit %s yet", s.Unit)
	}
	return w
}

// requestObservation requests an observation without waiting for it.
func (w *watcher) requestObservation() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// freshStatus returns the result of an observation that began after the call.
func (w *watcher) freshStatus(ctx context.Context) (model.ServiceStatus, error) {
	done := make(chan struct{})
	select {
	case w.asks <- done:
	case <-ctx.Done():
		return model.ServiceStatus{}, context.Cause(ctx)
	}
	select {
	case <-done:
		return w.status(), nil
	case <-ctx.Done():
		return model.ServiceStatus{}, context.Cause(ctx)
	}
}

// status returns the latest observation with the current selection.
func (w *watcher) status() model.ServiceStatus {
	sel := w.r.journal.selection(w.svc.Slot)
	w.mu.Lock()
	defer w.mu.Unlock()
	instance, source := w.instance, w.upstream.address
	instance.Warnings = slices.Concat(instance.Warnings, w.drift)
	return model.ServiceStatus{Service: w.svc.Service, Traits: w.svc.Engine.Traits(), Instance: instance, Unit: w.unit,
		Selected: sel.Selected, Launched: sel.Launched, StreamedFrom: &source, Probes: w.probes,
		Peers: w.peers, Backups: backupTraits(w.svc)}
}

func (w *watcher) lastMoved() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.moved
}

func (w *watcher) run(ctx context.Context) {
	next := time.NewTimer(0)
	defer next.Stop()
	defer func() {
		// Wait for a timed-out query. Engines must return once their context is done.
		if w.late != nil {
			<-w.late
		}
	}()
	w.r.deps.Beat(w.svc.Slot, 0)
	idle := time.Now() // when the database was last seen without work
	for {
		var done chan struct{}
		periodic := false
		select {
		case <-ctx.Done():
			return
		case <-next.C:
			periodic = true
		case <-w.wake:
		case done = <-w.asks:
		}
		before := w.status().Instance
		w.observe(ctx, periodic)
		if done != nil {
			close(done)
		}
		every := wait.Tick(w.r.deps.Poll)
		if w.r.isBusy(w.svc.Slot) {
			every = w.r.deps.Busy
		} else if periodic && isQuiet(before, w.status().Instance) {
			every = wait.Tick(2 * w.r.deps.Poll)
		}
		// Poll quickly at first: clients may be waiting for a recovery, and most are short. A
		// promotion reports its own end, and queries would only slow the server down.
		if w.status().Instance.Work == nil || w.r.isPromoting(w.svc.Slot) {
			idle = time.Now()
		} else {
			every = min(every, firstPollInterval+time.Since(idle)/10)
		}
		w.r.deps.Beat(w.svc.Slot, every)
		next.Reset(every)
	}
}

// isQuiet reports whether a healthy database received no write between two observations.
func isQuiet(before, now model.Instance) bool {
	return before.Healthy && now.Healthy && now.History != "" && before.Place() == now.Place()
}

// unitEvery is how often the service manager is asked about a service that is running normally.
const unitEvery = 5 * time.Second

// query returns the states of the unit and the database. Asking systemd costs more than asking the
// database, so a periodic query skips it while the same process keeps answering.
func (w *watcher) query(
	ctx context.Context, periodic bool,
) (unit model.UnitState, problem string, in model.Instance, err error) {
	w.mu.Lock()
	unit, problem, last := w.unit, w.problem, w.instance
	w.mu.Unlock()
	steady := periodic && problem == "" && unit.Active && unit.Unfit == "" && last.Healthy &&
		last.PID != 0 && time.Since(w.unitChecked) < unitEvery && !w.r.isBusy(w.svc.Slot)
	if steady {
		if in, err = w.callStatus(ctx); err == nil && in.Healthy && in.PID == last.PID {
			return unit, "", in, nil
		}
	}
	w.unitChecked = time.Now()
	unit, problem = w.observeUnit(ctx)
	if last.Reason == NotObserved { // the lease's renewal needs the unit, and the database may be slow
		w.mu.Lock()
		w.unit = unit
		w.mu.Unlock()
		w.publish()
	}
	// Ask again if the unit has stopped: the earlier reply would suggest a server outside the unit.
	if !steady || in.Running && !unit.Active {
		in, err = w.callStatus(ctx)
	}
	return unit, problem, in, err
}

// firstObservationLimit is how long a service stays unobserved if nothing responds. The leader
// counts the node as unreachable meanwhile, and would replace its host after dead_after.
const firstObservationLimit = 20 * time.Second

// observe queries the unit and the database once, and publishes the result.
func (w *watcher) observe(ctx context.Context, periodic bool) {
	promotions := w.promotions.Load()
	unit, problem, instance, err := w.query(ctx, periodic)
	if problem == "" && !w.unitKnown {
		w.unitKnown, w.alive = true, &unit.StartID
	}
	switch {
	case err == nil && instance.Running && instance.Version != "":
		w.alive, w.promotionsSeen = &unit.StartID, promotions
	case !unit.Active, err == nil && !instance.Running:
		w.alive = nil
	}
	if err == nil && instance.Running && instance.Writable {
		w.writableIn.Store(instance.Epoch)
	}
	instance.LastError = cmp.Or(w.lastError(ctx, instance), instance.LastError)
	other := w.foreignProcess(ctx, unit, instance)
	if ctx.Err() != nil {
		return
	}
	w.mu.Lock()
	if problem != "" || err != nil && !unit.Active {
		other = w.unit.Other // no new evidence
	}
	if unit.Other = other; other != "" {
		unit.Unfit = w.foreignServerWarning(other)
	}
	switch {
	case !w.unitKnown && w.instance.Reason == NotObserved && gaveNoAnswer(instance, err) &&
		time.Since(w.created) < firstObservationLimit:
		instance = w.instance // it would look stopped, and a hook would remove the virtual IP
	case w.isUnobservable(unit, err):
		instance = w.describeUnobservable(err)
	default:
		instance = w.interpret(instance, err)
	}
	// A stopped unit accepts no writes, even if the engine cannot confirm it. A timeout, however,
	// may come from a server outside the unit.
	if isEngineFailure(err) && problem == "" && !unit.Active && other == "" {
		instance.Writable, instance.Role = false, ""
	}
	instance.Before, instance.Earlier = w.previousPositions(instance)
	if instance.Work != nil {
		instance.Work = new(w.pace.measure(*instance.Work, time.Now()))
	} else {
		w.pace = pace{}
	}
	if now, old := instance.Work, w.instance.Work; now != nil && (old == nil || *now != *old) {
		w.moved = time.Now()
	}
	w.instance, w.unit, w.problem, w.upstream = instance, unit, problem, w.upstream.after(unit, instance)
	w.mu.Unlock()
	w.r.journal.writeIfDue(time.Now())
	w.publish()
}

func (w *watcher) publish() {
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	w.r.publish()
}

// isUnobservable reports whether err is a failure of the engine, such as a corrupt marker, while a
// server that was in service still runs. Unlike a timeout, that is no evidence against the server.
// w.mu is held.
func (w *watcher) isUnobservable(unit model.UnitState, err error) bool {
	return isEngineFailure(err) &&
		unit.Active && w.alive != nil && *w.alive == unit.StartID && w.instance.Initialised
}

// isEngineFailure reports whether err is an error of Engine.Status other than a timeout.
func isEngineFailure(err error) bool {
	return err != nil && !dbhooks.IsTimeout(err) && !errors.Is(err, errNoResponse)
}

// describeUnobservable returns the last observation without the conditions that may have changed
// since. The result is unhealthy, so that no rollout relies on it. w.mu is held.
func (w *watcher) describeUnobservable(err error) model.Instance {
	in := w.instance
	in.Running, in.Unobservable, in.Reason = true, err.Error(), "the agent cannot read the server's status: "+err.Error()
	in.Healthy, in.Streaming, in.Diverged, in.Replicas = false, false, false, nil
	in.Work, in.Detail, in.Refuses, in.Unsaved, in.LastError = nil, nil, "", "", ""
	in.Membership, in.Upkeep, in.CannotClone, in.CheckedNeeds = nil, nil, "", ""
	if w.promotions.Load() != w.promotionsSeen && !in.Writable {
		in.Role, in.Fenced, in.Following = "", false, "" // it may be the primary by now
	}
	return in
}

// objectionLifetime is how long an unresponsive server's last objections to a stop or a rebuild
// stay valid. A brief stall must not clear them, and a hang must not make them permanent.
const objectionLifetime = time.Minute

// gaveNoAnswer reports whether a status query failed. A server that responds reports its version.
func gaveNoAnswer(i model.Instance, err error) bool {
	return err != nil || i.Running && i.Version == ""
}

// interpret turns the engine's reply into the status to publish. If the server did not respond, the
// last known state of its data is kept: otherwise an existing database could look like an empty
// directory. w.mu is held.
func (w *watcher) interpret(i model.Instance, err error) model.Instance {
	last := w.instance
	if gaveNoAnswer(i, err) {
		if time.Since(w.replied) >= objectionLifetime {
			last.Blockers, last.CannotClone, last.Upkeep = i.Blockers, i.CannotClone, i.Upkeep
			last.Refuses, last.MayAccept, last.CheckedNeeds = i.Refuses, i.MayAccept, i.CheckedNeeds
		}
		last.Running, last.Healthy, last.Streaming, last.Replicas = false, false, false, nil
		last.Reason, last.Work, last.LastError = i.Reason, i.Work, i.LastError
		last.Unobservable = "" // nothing proves any longer that it is alive
		last.Adoption = cmp.Or(i.Adoption, last.Adoption)
		if err == nil { // the engine knows these without the server
			last.Incompatible, last.HostChanged, last.DiskFailed = i.Incompatible, i.HostChanged, i.DiskFailed
			last.Damaged, last.Room = i.Damaged, i.Room
		}
		if err != nil {
			last.Reason = err.Error()
		}
		return last
	}
	w.replied = time.Now()
	switch {
	case len(w.svc.Engine.Traits().Roles) > 0: // such an engine reads the data directory
	case !i.Running && i.History == "" && w.heard && !w.svc.Engine.Traits().TellsDown:
		// This engine cannot inspect a stopped database.
		i.Initialised, i.Epoch, i.History, i.Position = last.Initialised, last.Epoch, last.History, last.Position
		i.Fenced, i.Group = i.Fenced || last.Fenced, last.Group
	case i.Running:
		w.heard = true
	}
	return i
}

// keepEarlier bounds Instance.Earlier. A partitioned replica can resynchronize several times before
// the leader sees it again.
const keepEarlier = 4

// previousPositions returns the instance's last positions in its previous histories. For a replica
// that resynchronized by itself, nothing else records what it had. w.mu is held.
func (w *watcher) previousPositions(i model.Instance) (before *model.Place, earlier []model.Place) {
	last, before, earlier := w.place, w.instance.Before, w.instance.Earlier
	if i.History == "" {
		return before, earlier
	}
	w.place = i.Place()
	if last.History == "" || last.History == i.History {
		return before, earlier
	}
	if before != nil {
		earlier = append([]model.Place{*before}, earlier[:min(len(earlier), keepEarlier-1)]...)
	}
	return &last, earlier
}

// startTime returns when an active unit started, capped at the time when it was first seen running.
// Otherwise, if the clock is set back after the start, as by NTP at boot, later steps would seem to
// predate the process.
func (w *watcher) startTime(st systemd.UnitStatus) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	seen := time.Now()
	if last := w.unit; last.Active && last.StartID != "" && last.StartID == st.StartID && !last.Since.IsZero() &&
		last.Since.Before(seen) {
		seen = last.Since
	}
	if st.Since.After(seen) {
		return seen
	}
	return st.Since
}

// observeUnit queries the service manager and records the target of a start that is not yet in the
// journal. Every start runs the selected target, whoever initiated it, and the selection changes
// only after an observation.
func (w *watcher) observeUnit(ctx context.Context) (model.UnitState, string) {
	ctx, cancel := context.WithTimeout(ctx, w.r.deps.Answer)
	defer cancel()
	name := w.svc.Unit
	st, err := w.r.deps.Units.Status(ctx, name)
	if err != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.unit, fmt.Sprintf("could not get the state of unit %s: %v", name, err)
	}
	unit := model.UnitState{Active: st.Active, StartID: st.StartID, Since: st.Since, Result: st.Ending()}
	if st.Active {
		unit.Since = w.startTime(st)
	}
	if !st.Active && st.Result == systemd.ResultUnknown {
		// The process died together with the agent, as when a container is killed. Treat that like
		// a reboot, which also clears the start ID, and not as a crash.
		unit.StartID = ""
	}
	switch {
	case st.Missing != "": // a missing unit cannot start writable
		unit.Missing = fmt.Sprintf("unit %s: %v: %s", name, systemd.ErrNoUnit, st.Missing)
		if w.svc.Unfit != nil && !st.Active { // any running server is outside the agent's unit
			unit.Unfit = unit.Missing
		}
	case w.svc.Unfit != nil:
		unit.Unfit = w.svc.Unfit(st)
	}
	if !st.Active || st.StartID == "" || w.r.journal.selection(w.svc.Slot).StartID == st.StartID {
		return unit, ""
	}
	launched := func(b *journalState) {
		b.service(w.svc.Slot, func(s *selection) { s.Launched, s.StartID = s.Selected, st.StartID })
	}
	if w.r.journal.updateDurably(launched) != nil { // the journal reports that, and retries
		w.r.journal.updateInMemory(launched)
	}
	return unit, ""
}

var errNoResponse = errors.New("did not respond")

// callStatus calls Engine.Status with a timeout. If a call outlives its context, no other is made
// until it has returned.
func (w *watcher) callStatus(ctx context.Context) (model.Instance, error) {
	limit := w.r.deps.Answer
	silent := fmt.Errorf("%w within %s", errNoResponse, limit)
	timeout := time.NewTimer(limit)
	defer timeout.Stop()
	if w.late != nil {
		select {
		case <-w.late: // discard the stale result
			w.late = nil
		case <-timeout.C:
			return model.Instance{}, silent
		case <-ctx.Done():
			return model.Instance{}, context.Cause(ctx)
		}
	}
	asked, cancel := context.WithTimeoutCause(ctx, limit, silent)
	got := make(chan statusReply, 1)
	go func() {
		// This goroutine is awaited below or, after a timeout, by the next callStatus or by run.
		defer cancel()
		i, err := w.svc.Engine.Status(asked)
		if err == nil {
			dbhooks.Show(asked, w.svc.Engine, &i)
		}
		got <- statusReply{i, err}
	}()
	select {
	case a := <-got:
		if a.err != nil && errors.Is(context.Cause(asked), silent) {
			a.err = silent
		}
		return a.instance, a.err
	case <-timeout.C:
	case <-ctx.Done():
	}
	w.late = got
	return model.Instance{}, silent
}
