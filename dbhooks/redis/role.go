package redis

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

var errLost = errors.New("the server started without data because no RDB or AOF file was found; " +
	"it must be cloned from another node")

// pauseWrites is how long a fence blocks writing clients before they get errors.
const pauseWrites = 30 * time.Second

// initialise records that a database exists. An empty server needs no other setup.
func (e *server) initialise(ctx context.Context, st state, in info) (model.Result, error) {
	switch {
	case st.Initialised && st.Epoch == 0 && !in.hasData():
	case st.Initialised:
		return model.Result{}, fmt.Errorf("%w: cannot initialise: this node has, or once had, a "+
			"database; nothing was changed", model.ErrConflict)
	case in.hasData():
		return model.Result{}, fmt.Errorf("%w: cannot initialise: the server already contains keys; "+
			"nothing was changed", model.ErrConflict)
	}
	st.Initialised, st.RunID = true, in["run_id"]
	return model.Result{History: in.history(), Position: in.position()}, errors.Join(e.save(st), e.turnLogOn(ctx, in))
}

// promotable returns an error if the local data do not allow a promotion.
func (e *server) promotable(st state, in info) error {
	switch {
	case !st.Initialised:
		return errors.New("the instance has no data; initialise or clone it first")
	case e.cameUpEmpty(st, in):
		return errLost
	case in.loading():
		return errors.New("the server is still loading the dataset")
	}
	return nil
}

func (e *server) promote(ctx context.Context, st state, in info, args model.Args) (model.Result, error) {
	var result model.Result
	marker, err := st.Promote(args.Epoch)
	if err == nil {
		err = e.promotable(st, in)
	}
	if err == nil && st.Primary && in.upstream() != "" {
		in, err = e.catchUpAfterDemotion(ctx, in)
	}
	if err != nil {
		return result, err
	}
	if err := e.listenOnClusterAddress(ctx); err != nil {
		return result, err
	}
	st.Marker, st.RunID = marker, in["run_id"]
	if err := e.save(st); err != nil {
		return result, err
	}
	if !in.master() {
		if err := e.setOrigin(ctx, place{in.history(), in.position()}); err != nil {
			return result, err
		}
		if err := e.closeToWrites(ctx); err != nil {
			return result, err
		}
		if err := e.client.Do(ctx, "replicaof", "no", "one").Err(); err != nil {
			return result, err
		}
	}
	if err := e.acceptWrites(ctx); err != nil {
		return result, err
	}
	_ = e.turnLogOn(ctx, in) // Status reports a failure; a primary with a full disk beats none
	e.setDiverged("")
	if in, err = queryInfo(ctx, e.client); err != nil {
		return result, err
	}
	if !in.master() {
		return result, errors.New("the server is still a replica after REPLICAOF NO ONE; check whether a " +
			"Sentinel or another tool also manages it")
	}
	return model.Result{History: in.history(), Position: in.position()}, nil
}

// fence blocks writes and returns the final offset. The package comment explains the order.
func (e *server) fence(ctx context.Context, st state, in info, args model.Args) (model.Result, error) {
	marker, err := st.Fence(args.Epoch)
	if err != nil {
		return model.Result{}, err
	}
	if in.master() { // first, because saving the marker on a slow disk could miss the deadline
		if err := e.forbidWrites(ctx); err != nil {
			return model.Result{}, err
		}
	}
	if marker != st.Marker {
		st.Marker = marker
		// A full disk must not prevent a fence. Even without the marker, this process rejects
		// writes and the next one starts read-only.
		if err := e.save(st); err != nil && !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EDQUOT) {
			return model.Result{}, err
		}
		// A concurrent promotion may have read the old marker and enabled writes again.
		if refuses, err := e.refusesWrites(ctx); err != nil || in.master() && !refuses {
			if err = errors.Join(err, e.forbidWrites(ctx)); err != nil {
				return model.Result{}, err
			}
		}
	}
	// No replica could ever reach the replication ID that a server generates when it starts.
	if in, err = e.readInfo(ctx); err != nil || in.untouched() {
		return model.Result{}, err
	}
	return model.Result{History: in.history(), Position: in.position()}, nil
}

func (e *server) unfence(ctx context.Context, st state, in info, args model.Args) (model.Result, error) {
	marker, err := st.Unfence(args.Epoch)
	if err != nil {
		return model.Result{}, err
	}
	if marker != st.Marker {
		st.Marker = marker
		if err := e.save(st); err != nil {
			return model.Result{}, err
		}
	}
	if !in.master() || !st.Primary {
		return model.Result{}, nil
	}
	err = e.acceptWrites(ctx)
	_ = e.turnLogOn(ctx, in) // a canceled stop may have disabled the AOF
	return model.Result{}, err
}

// acceptWrites enables writes, then rechecks the marker so that a concurrent fence is not undone.
func (e *server) acceptWrites(ctx context.Context) error {
	if err := e.allowWrites(ctx); err != nil {
		return err
	}
	if err := dbhooks.CheckMarker(e.cfg.Dir, e.known); err != nil {
		return errors.Join(err, e.forbidWrites(ctx))
	}
	return nil
}

// forbidWrites applies the fence to the running server.
func (e *server) forbidWrites(ctx context.Context) error {
	if err := e.client.Do(ctx, "client", "pause", pauseWrites.Milliseconds(), "write").Err(); err != nil {
		return err
	}
	return e.closeToWrites(ctx)
}

func (e *server) closeToWrites(ctx context.Context) error {
	return e.client.Do(ctx, "config", "set", "min-replicas-to-write", unreachable, "min-replicas-max-lag", "10",
		"repl-ping-replica-period", pingNever).Err()
}

// allowWrites undoes the settings of a fence or a canceled stop. A replica stays read-only.
func (e *server) allowWrites(ctx context.Context) error {
	period, err := e.pings(ctx)
	if err != nil {
		return err
	}
	if err := e.client.Do(ctx, "config", "set", "min-replicas-to-write", "0", "repl-ping-replica-period",
		period, "shutdown-on-sigterm", "save").Err(); err != nil {
		return err
	}
	return e.client.Do(ctx, "client", "unpause").Err()
}

// pings returns the ping period in seconds that keeps replicas from timing out on an idle primary:
// the default, or a third of repl-timeout if that is shorter.
func (e *server) pings(ctx context.Context) (string, error) {
	set, err := e.client.ConfigGet(ctx, "repl-timeout").Result()
	if err != nil {
		return "", err
	}
	usual, _ := strconv.Atoi(pingPeriod)
	if n, err := strconv.Atoi(set["repl-timeout"]); err == nil && n/3 < usual {
		return strconv.Itoa(max(1, n/3)), nil
	}
	return pingPeriod, nil
}

// refusesWrites reports whether the running server is fenced.
func (e *server) refusesWrites(ctx context.Context) (bool, error) {
	needed, err := e.minReplicas(ctx)
	return needed == unreachable, err
}

func (e *server) minReplicas(ctx context.Context) (string, error) {
	v, err := e.client.ConfigGet(ctx, "min-replicas-to-write").Result()
	return v["min-replicas-to-write"], err
}

// pauseStop is how long a primary pauses writes before a stop, so that the end of its AOF is known.
const pauseStop = 5 * time.Second

// checkpoint prepares for a stop. A replica or fenced primary closes its AOF; a writable primary
// keeps it open until it exits.
func (e *server) checkpoint(ctx context.Context, in info) (model.Result, error) {
	result := model.Result{History: in.history(), Position: in.position()}
	if in.loading() {
		return result, nil
	}
	writable := false
	if in.master() {
		fenced, err := e.refusesWrites(ctx)
		if err != nil {
			return result, err
		}
		writable = !fenced
	}
	safe, err := e.outlivesStop(ctx, in)
	if err != nil {
		return result, err
	}
	switch {
	case !safe:
		// an earlier attempt may have blocked writes
		return result, e.saveFirst(ctx, in, writable || in.master() && e.known.Primary && !e.known.Fenced)
	case writable:
		err := e.client.Do(ctx, "client", "pause", pauseStop.Milliseconds(), "write").Err()
		return result, errors.Join(err, e.client.ConfigSet(ctx, "shutdown-on-sigterm", saveOrNot).Err(), e.markEnd(ctx))
	}
	return result, e.closeAOF(ctx, in, true)
}

// outlivesStop reports whether acknowledged writes would survive a stop: on the primary, in the
// AOF, or in a shutdown snapshot that fits on the disk. A cache without persistence has nothing to
// lose.
func (e *server) outlivesStop(ctx context.Context, in info) (bool, error) {
	if in.streaming() || in["aof_enabled"] == "1" || in["rdb_changes_since_last_save"] == "0" {
		return in.streaming() || e.writesAreInAOF(in), nil
	}
	if free, err := e.freeBytes(); err != nil || free > in.number("used_memory") {
		return true, nil
	}
	set, err := e.client.ConfigGet(ctx, "save").Result()
	return set["save"] == "", err
}

// saveFirst saves a snapshot of a server whose acknowledged writes may exist only in memory. Redis
// does not stop while writing its initial AOF, so the snapshot replaces that. Writes stay blocked
// until the server is stopped or unfenced. If the snapshot fails, the server resumes as before.
func (e *server) saveFirst(ctx context.Context, in info, writable bool) error {
	if writable {
		if err := e.forbidWrites(ctx); err != nil {
			return err
		}
	}
	err := e.closeAOF(ctx, in, false)
	if err == nil {
		e.stopsSoon(in)
		err = e.saveSnapshot(ctx)
	}
	if err == nil {
		return e.client.ConfigSet(ctx, "shutdown-on-sigterm", saveOrNot).Err()
	}
	if ctx.Err() != nil { // the server still saves at shutdown
		return err
	}
	err = fmt.Errorf("%w: some acknowledged writes are not on disk, and saving an RDB snapshot failed "+
		"(%w); free up space in %s", dbhooks.ErrOnlyCopy, err, e.cfg.Dir)
	err = errors.Join(err, e.turnLogOn(ctx, info{}))
	if writable {
		err = errors.Join(err, e.acceptWrites(ctx))
	}
	return err
}

func (e *Engine) setDiverged(why string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.diverged = why
}

var _ dbhooks.Engine = (*Engine)(nil)
