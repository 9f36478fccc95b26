package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

const (
	// promoteName is the file that, with SIGUSR1, makes a standby end recovery.
	promoteName = "promote"
	// pendingPromoteName is renamed to promoteName. Each start removes it, so that an agent that
	// was suspended in the middle of a promotion cannot promote a later process.
	pendingPromoteName = "pgsql_tmp.ferryman-promote"
)

var errNoData = errors.New("this node has no database yet; it must be initialized or cloned first")

// promotable returns an error if the server cannot be promoted yet.
func promotable(st state, in info) error {
	switch {
	case st.Blank == in.system:
		return errNoData
	case in.replays():
		return errors.New("the server is still replaying WAL")
	}
	return nil
}

// promote makes the unit's current process a primary. It needs no SQL session.
func (e *Engine) promote(ctx context.Context, args ferryman.Args) (ferryman.Result, error) {
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	g := e.findGate(data)
	p, err := server(data)
	if err == nil && p == nil && g == nil {
		err = errNotRunning
	} else if err == nil && p == nil {
		err = e.refuseRestoredData(ctx, g)
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	// The marker is read after the process was found: a later fence stops that very process.
	before, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	targets, _ := e.requestedTargets(data) // an unreadable file must not prevent a failover
	st, err := e.recordPromotion(before, p, data, args)
	if err != nil {
		return ferryman.Result{}, err
	}
	defer e.allowFetch()
	var at place
	switch {
	case p == nil:
		at, err = e.promoteAtGate(ctx, before, st, g)
	case p.isPrimary():
		at, err = e.confirmPrimary(ctx, st, p)
	default:
		at, err = e.promoteStandby(ctx, before, st, p)
	}
	e.setStartFailed(errors.Is(err, errExited))
	if err == nil {
		err = e.protectPrimary(data)
	} else {
		err = errors.Join(err, restoreTargets(data, targets))
	}
	if fenced := dbhooks.CheckMarker(e.cfg.Dir, st); fenced != nil {
		err = errors.Join(err, fenced, end(ctx, data))
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	e.setDiverged("")
	return ferryman.Result{History: at.history(), Position: uint64(at.at)}, nil
}

// recordPromotion checks that the promotion is allowed, and saves and returns the new state.
func (e *Engine) recordPromotion(st state, p *process, data string, args ferryman.Args) (state, error) {
	next, err := st.tell(args.Sync)
	if err == nil {
		next.Marker, err = st.Promote(args.Epoch)
	}
	switch system := e.system(st); {
	case err != nil:
		return st, err
	case system == "" || st.Torn:
		return st, cmp.Or(checkControlVersion(data), errNoData)
	case st.Rewound != "" && (p == nil || p.phase() != "ready"):
		return st, errors.New("recovery has not reached a consistent state since the rewind or restore")
	case args.Epoch > st.Epoch: // an operator may have declared other data authoritative
		next.System = system
	}
	next.Rewound = ""
	if err := e.replace(&st, next); err != nil {
		return st, err
	}
	e.setInterlock(data) // before standby.signal is removed; protectPrimary handles failure
	return st, nil
}

// promoteAtGate restarts a primary, on its old timeline if that is safe.
func (e *Engine) promoteAtGate(ctx context.Context, before, st state, g *gate) (place, error) {
	own, err := e.held(ctx)
	if err != nil {
		return place{}, errors.Join(err, e.stopGate(ctx))
	}
	if err := errors.Join(e.writeConfig(ctx, st, g.data), e.admitNext(ctx, g.data)); err != nil {
		return place{}, err
	}
	uninterrupted := resumable(before, g.data) && st.Epoch <= before.Epoch+1
	if uninterrupted && e.keepsTimeline(ctx, g.data, own.place) && exempt(g.data, g.Pid) == nil {
		p, err := g.release(ctx, nil)
		if err != nil {
			return place{}, err
		}
		return own.place, e.awaitPrimary(ctx, p, func(time.Duration) {})
	}
	p, err := e.releaseAsStandby(ctx, g)
	if err != nil {
		return place{}, err
	}
	e.setInterlock(g.data) // as in recordPromotion
	before.Sync = st.Sync  // the server has started with it
	return e.promoteStandby(ctx, before, st, p)
}

// confirmPrimary takes over a server that already accepts writes.
func (e *Engine) confirmPrimary(ctx context.Context, st state, p *process) (place, error) {
	if err := e.writeConfig(ctx, st, p.data); err != nil {
		return place{}, err
	}
	c, in, err := e.trySession(ctx, sessionPatience)
	if err != nil {
		own, err := e.held(ctx)
		return own.place, errors.Join(ctx.Err(), err, e.signalReload(st, p))
	}
	defer c.Close()
	if fewerStandbys(in.Sync, st.Sync.Names) {
		err = e.applyStandbyNames(ctx, st, c)
	}
	return in.place(), err
}

// fewerStandbys compares the numbers in two values of synchronous_standby_names.
func fewerStandbys(a, b string) bool {
	has, _ := parseStandbyNames(a)
	needs, _ := parseStandbyNames(b)
	return has < needs
}

// promoteStandby ends recovery and returns the start of the new timeline.
func (e *Engine) promoteStandby(ctx context.Context, before, st state, p *process) (place, error) {
	if err := e.awaitRecovery(ctx, p); err != nil {
		return place{}, err
	}
	known := historyFiles(p.data)
	if err := e.preparePromotion(ctx, before, st, p); err != nil {
		return place{}, err
	}
	trigger := filepath.Join(p.data, promoteName)
	defer os.Remove(trigger) // PostgreSQL leaves it if recovery ends for another reason
	if err := e.requestPromotion(st, p); err != nil {
		return place{}, err
	}
	var replayed uint64
	var stalledAt time.Duration
	err := e.awaitPrimary(ctx, p, func(elapsed time.Duration) {
		if exists(trigger) {
			_ = p.Signal(syscall.SIGUSR1) // an exit is noticed by awaitPrimary
		}
		if done := p.replayProgress(); done != replayed {
			replayed, stalledAt = done, elapsed
		}
		if elapsed-stalledAt > archivePatience {
			e.restrictFetch(p, fetchNothing)
		}
		if elapsed > 100*time.Millisecond {
			e.unblockReplay(ctx, p, elapsed-stalledAt)
		}
		if elapsed < time.Second { // it can miss the request and sleep until its next retry
			p.signalChildren("startup", syscall.SIGUSR2)
		}
	})
	if err != nil {
		return place{}, err
	}
	return e.newTimeline(ctx, p.data, known)
}

// awaitRecovery waits until a starting server has chosen its target timeline, which it does before
// it first updates pg_control. Until then it would take a placeholder history file for the latest
// timeline, and the postmaster might delete a promote file.
func (e *Engine) awaitRecovery(ctx context.Context, p *process) error {
	defer e.setWork(nil)
	began := time.Now()
	return dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		if !p.alive() {
			return false, "", errExited
		}
		if time.Since(began) > archivePatience {
			e.setWork(p.replays())
			e.restrictFetch(p, fetchNothing)
		}
		const why = "recovery has not started"
		if ready := p.phase() == "ready"; ready || !p.has("startup") {
			return ready, why, nil
		}
		// If the file is missing, the state in pg_control alone decides.
		started, _ := changed(filepath.Join(p.data, "postmaster.opts"))
		c, err := readControl(p.data)
		return !c.clean() && c.state != inProduction && !c.changed.Before(started), why, err
	})
}

// preparePromotion gives a standby the settings of a primary and takes it off the archive.
func (e *Engine) preparePromotion(ctx context.Context, before, st state, p *process) error {
	e.mu.Lock()
	archive := e.archivedTimelines
	e.mu.Unlock()
	mode := fetchNumbers
	if archive.slow && !hasAny(p.data, recoverySignal) {
		mode = fetchNothing
	}
	taken := e.takenTimeline(p.data, archive.newest, before.Epoch, st.Epoch)
	if err := errors.Join(e.writeConfig(ctx, st, p.data), reserveTimelines(p.data, taken)); err != nil {
		return err
	}
	e.restrictFetch(p, mode)
	if err := e.signalReload(st, p); err != nil || !fewerStandbys(before.Sync.Names, st.Sync.Names) {
		return err
	}
	// Commits start to wait for standbys only when the checkpointer has reloaded, too.
	c, _, err := e.trySession(ctx, sessionPatience)
	if err != nil {
		return ctx.Err()
	}
	defer c.Close()
	return e.applyStandbyNames(ctx, st, c)
}

// requestPromotion does what pg_ctl promote does, to p only.
func (e *Engine) requestPromotion(st state, p *process) error {
	c, err := readControl(p.data)
	if err == nil && c.state == inReplica && !hasAny(p.data, recoverySignal, promoteName) && !p.isPrimary() {
		err = e.forbidWrites(p.data) // recovery fails at its end if someone has removed the file
	}
	pending := filepath.Join(p.data, pendingPromoteName)
	if err = errors.Join(err, os.WriteFile(pending, nil, 0o600)); err != nil {
		return err
	}
	if err := errors.Join(p.Signal(syscall.Signal(0)), dbhooks.CheckMarker(e.cfg.Dir, st)); err != nil {
		return errors.Join(err, ignore(os.Remove(pending), fs.ErrNotExist))
	}
	if err := os.Rename(pending, filepath.Join(p.data, promoteName)); err != nil {
		return err
	}
	return p.Signal(syscall.SIGUSR1)
}

// awaitPrimary reports progress until p accepts writes. It calls nudge at growing intervals.
func (e *Engine) awaitPrimary(ctx context.Context, p *process, nudge func(elapsed time.Duration)) error {
	defer e.setWork(nil)
	began := time.Now()
	var nudged time.Duration
	var crashes crashLoop
	return dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		if !p.alive() {
			return false, "", errExited
		}
		if p.isPrimary() {
			return true, "", nil
		}
		elapsed := time.Since(began)
		if elapsed-nudged > min(10*time.Millisecond+elapsed/4, time.Second) {
			if crashes.observe(p) {
				return false, "", errors.New("PostgreSQL keeps crashing during recovery: " +
					cmp.Or(describeFullDisk(p.data), "see the server log"))
			}
			e.setWork(p.replays())
			nudge(elapsed)
			nudged = elapsed
		}
		return false, "recovery has not finished", nil
	})
}

// newTimeline returns the end of the first record of the timeline that a promotion has added to
// the known ones. If it added none, as after crash recovery, it returns the end of the WAL.
func (e *Engine) newTimeline(ctx context.Context, data string, known []uint32) (place, error) {
	c, err := readControl(data)
	if err != nil {
		return place{}, err
	}
	l, err := openWAL(filepath.Join(data, walDir))
	if err != nil {
		return place{}, fmt.Errorf("cannot read the WAL of the new timeline: %w", err)
	}
	defer l.Close()
	for _, timeline := range slices.Backward(historyFiles(data)) {
		if slices.Contains(known, timeline) {
			continue
		}
		if parents := branches(data, timeline); len(parents) > 0 {
			if at, err := l.next(timeline, parents[len(parents)-1].end); err == nil {
				return place{c.system, timeline, at, nameTimelines(data, timeline)}, nil
			}
		}
	}
	own, err := e.held(ctx)
	return own.place, err
}
