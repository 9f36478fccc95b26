package redis

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"syscall"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

var errLost = errors.New("the server started without data because no RDB or AOF file was found; " +
	"it must be cloned from another node")

// pauseWrites is how long clients are held before they are refused, when nothing follows a fence.
const pauseWrites = 30 * time.Second

// initialise only notes that there is a database: an empty server is one.
func (e *server) initialise(ctx context.Context, st state, in info) (ferryman.Result, error) {
	switch {
	case st.Initialised && st.Epoch == 0 && !in.hasData():
	case st.Initialised:
		return ferryman.Result{}, fmt.Errorf("%w: a database already exists, or existed, on this node; "+
			"nothing was changed", ferryman.ErrConflict)
	case in.hasData():
		return ferryman.Result{}, fmt.Errorf("%w: the server already contains keys; nothing was changed", ferryman.ErrConflict)
	}
	st.Initialised, st.RunID = true, in["run_id"]
	return ferryman.Result{History: in.history(), Position: in.position()}, errors.Join(e.save(st), e.turnLogOn(ctx, in))
}

// promotable says why the data that are here cannot be those of a primary.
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

func (e *server) promote(ctx context.Context, st state, in info, args ferryman.Args) (ferryman.Result, error) {
	var result ferryman.Result
	marker, err := st.Promote(args.Epoch)
	if err == nil {
		err = e.promotable(st, in)
	}
	if err != nil {
		return result, err
	}
	if err := e.join(ctx); err != nil {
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
	_ = e.turnLogOn(ctx, in) // Status says it where that fails: a primary that has no room on its disk is better than none
	e.setDiverged("")
	if in, err = ask(ctx, e.client); err != nil {
		return result, err
	}
	if !in.master() {
		return result, errors.New("the server is still a replica after REPLICAOF NO ONE; check whether a " +
			"Sentinel or another tool also manages it")
	}
	return ferryman.Result{History: in.history(), Position: in.position()}, nil
}

// fence: see the package comment for why in this order.
func (e *server) fence(ctx context.Context, st state, in info, args ferryman.Args) (ferryman.Result, error) {
	marker, err := st.Fence(args.Epoch)
	if err != nil {
		return ferryman.Result{}, err
	}
	if in.master() { // before the marker, which a slow disk may hold up for longer than there is time
		if err := e.forbidWrites(ctx); err != nil {
			return ferryman.Result{}, err
		}
	}
	if marker != st.Marker {
		st.Marker = marker
		// A full disk takes no note, and is a reason to fence. The server accepts no writes all the
		// same, nor does any that is started after it.
		if err := e.save(st); err != nil && !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EDQUOT) {
			return ferryman.Result{}, err
		}
		// A promotion may have looked at the marker just before, and allowed them again.
		if refuses, err := e.refusesWrites(ctx); err != nil || in.master() && !refuses {
			if err = errors.Join(err, e.forbidWrites(ctx)); err != nil {
				return ferryman.Result{}, err
			}
		}
	}
	if in, err = ask(ctx, e.client); err != nil {
		return ferryman.Result{}, err
	}
	return ferryman.Result{History: in.history(), Position: in.position()}, nil
}

func (e *server) unfence(ctx context.Context, st state, in info, args ferryman.Args) (ferryman.Result, error) {
	marker, err := st.Unfence(args.Epoch)
	if err != nil {
		return ferryman.Result{}, err
	}
	if marker != st.Marker {
		st.Marker = marker
		if err := e.save(st); err != nil {
			return ferryman.Result{}, err
		}
	}
	if !in.master() || !st.Primary {
		return ferryman.Result{}, nil
	}
	err = e.acceptWrites(ctx)
	_ = e.turnLogOn(ctx, in) // a stop that was called off may have closed it
	return ferryman.Result{}, err
}

// acceptWrites allows them and looks at the marker once more: a fence that was set meanwhile
// stands.
func (e *server) acceptWrites(ctx context.Context) error {
	if err := e.allowWrites(ctx); err != nil {
		return err
	}
	if err := dbhooks.CheckMarker(e.cfg.Dir, e.known); err != nil {
		return errors.Join(err, e.forbidWrites(ctx))
	}
	return nil
}

// forbidWrites is the fence as the server knows it.
func (e *server) forbidWrites(ctx context.Context) error {
	if err := e.client.Do(ctx, "client", "pause", pauseWrites.Milliseconds(), "write").Err(); err != nil {
		return err
	}
	return e.closeToWrites(ctx)
}

func (e *server) closeToWrites(ctx context.Context) error {
	return e.client.Do(ctx, "config", "set", "min-replicas-to-write", unreachable, "min-replicas-max-lag", "10", "repl-ping-replica-period", pingNever).Err()
}

// allowWrites undoes what fence, or a stop that was called off, did to the server. A replica
// refuses writes with it as without it.
func (e *server) allowWrites(ctx context.Context) error {
	period, err := e.pings(ctx)
	if err != nil {
		return err
	}
	if err := e.client.Do(ctx, "config", "set", "min-replicas-to-write", "0", "repl-ping-replica-period", period, "shutdown-on-sigterm", "save").Err(); err != nil {
		return err
	}
	return e.client.Do(ctx, "client", "unpause").Err()
}

// pings is how often a primary has to ping, in seconds, so that replicas do not take an idle one
// for dead: usually, or thrice within repl-timeout.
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

// refusesWrites says whether the fence stands.
func (e *server) refusesWrites(ctx context.Context) (bool, error) {
	v, err := e.client.ConfigGet(ctx, "min-replicas-to-write").Result()
	if err != nil {
		return false, err
	}
	return v["min-replicas-to-write"] == unreachable, nil
}

// pauseStop is how long a primary holds writes until it is stopped: for that long it knows where
// its log ends.
const pauseStop = 5 * time.Second

// checkpoint comes before a stop. A replica, or a primary that is fenced, closes its log. One that
// takes writes keeps it to its end.
func (e *server) checkpoint(ctx context.Context, in info) (ferryman.Result, error) {
	result := ferryman.Result{History: in.history(), Position: in.position()}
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
		return result, e.saveFirst(ctx, in, writable || in.master() && e.known.Primary && !e.known.Fenced) // it may be at it since before
	case writable:
		err := e.client.Do(ctx, "client", "pause", pauseStop.Milliseconds(), "write").Err()
		return result, errors.Join(err, e.client.ConfigSet(ctx, "shutdown-on-sigterm", saveOrNot).Err(), e.markEnd(ctx))
	}
	return result, e.closeLog(ctx, in, true)
}

// outlivesStop says whether what the server acknowledged is still there after a stop: with its
// primary, in its log of commands, or in the snapshot that it saves as it stops, if that has room.
// A cache that is to save nothing has nothing to lose.
func (e *server) outlivesStop(ctx context.Context, in info) (bool, error) {
	if in.streaming() || in["aof_enabled"] == "1" || in["rdb_changes_since_last_save"] == "0" {
		return in.streaming() || e.inLog(in), nil
	}
	if free, err := e.free(); err != nil || free > in.number("used_memory") {
		return true, nil
	}
	set, err := e.client.ConfigGet(ctx, "save").Result()
	return set["save"] == "", err
}

// saveFirst is for a server whose log does not hold all that it acknowledged, which may be nowhere
// else. Redis does not stop while it writes its first log, so a snapshot takes its place, and
// nobody writes until the server is stopped, or unfenced. Where there is no room for that it goes
// on as it was.
func (e *server) saveFirst(ctx context.Context, in info, writable bool) error {
	if writable {
		if err := e.forbidWrites(ctx); err != nil {
			return err
		}
	}
	err := e.closeLog(ctx, in, false)
	if err == nil {
		e.stopsSoon(in)
		err = e.snap(ctx)
	}
	if err == nil {
		return e.client.ConfigSet(ctx, "shutdown-on-sigterm", saveOrNot).Err()
	}
	if ctx.Err() != nil { // as it stops it saves them all the same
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
