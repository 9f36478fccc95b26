package redis

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// follow replicates from a source that has all local data. A primary is demoted.
func (e *server) follow(ctx context.Context, st state, in info, args model.Args) (model.Result, error) {
	marker, err := st.Follow(args.Epoch, args.From)
	switch {
	case err != nil:
		return model.Result{}, err
	case !st.Initialised:
		return model.Result{}, errors.New("the instance has no data; clone it first")
	case e.cameUpEmpty(st, in):
		return model.Result{}, errLost
	}
	source, err := e.source(ctx, args.From)
	if err != nil {
		return model.Result{}, err
	}
	if !source.holds(in) {
		least := ""
		if in[beyond] != "" {
			least = "at least "
		}
		err := fmt.Errorf("%w: this server is at offset %s%d of replication ID %s and may have "+
			"writes that primary %s (offset %d of replication ID %s) lacks; a full resync is required",
			dbhooks.ErrDiverged, least, in.position(), in.history(), args.From, source.position(), source.history())
		e.setDiverged(strings.TrimPrefix(err.Error(), dbhooks.ErrDiverged.Error()+": "))
		return model.Result{}, err
	}
	st.Marker, st.RunID = marker, in["run_id"]
	if err := e.save(st); err != nil {
		return model.Result{}, err
	}
	result, err := e.replicate(ctx, args.From, in)
	if err == nil && in[claimed] != "" {
		err = e.deleteMarks() // a full resync replaced the data that the marks describe
	}
	return result, err
}

// replicate starts replication and waits until the replica is streaming and has caught up.
func (e *server) replicate(ctx context.Context, from string, was info) (model.Result, error) {
	host, port, err := net.SplitHostPort(from)
	if err != nil {
		return model.Result{}, err
	}
	if err := e.setOrigin(ctx, place{}); err != nil {
		return model.Result{}, err
	}
	if err := e.updateMasterauth(ctx, from); err != nil {
		return model.Result{}, err
	}
	if err := e.makeReplicaReadOnly(ctx); err != nil { // a primary hides that the setting is off
		return model.Result{}, err
	}
	e.preset(ctx) // otherwise a replica with a full disk exits on the first write
	if err := e.client.Do(ctx, "replicaof", sourceHost(ctx, host), port).Err(); err != nil {
		return model.Result{}, err
	}
	if err := e.allowWrites(ctx); err != nil { // paused clients now get READONLY
		return model.Result{}, err
	}
	if was.master() {
		e.client.sendAway(ctx)
	}
	var in, source info
	var lost overruns
	sampled := time.Now() // a partial resync is done before the first sample
	err = dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		if in, err = queryInfo(ctx, e.client); err != nil {
			return false, "", err
		}
		if time.Since(sampled) >= sampleEvery {
			if why := e.checkOverruns(ctx, &lost, from); why != "" {
				e.setOverrun(overrunError{from, why})
				return false, "", &dbhooks.BlockedError{Reasons: []string{why}} // a restart would not help
			}
			sampled = time.Now()
		}
		// A server changes its replication ID when its first replica connects, so query the source
		// until both IDs match.
		if in.history() != source.history() {
			if source, err = e.source(ctx, from); err != nil {
				return false, "", err
			}
		}
		why = fmt.Sprintf("the replication link to %s is %s; this replica is at offset %d, the primary at %d",
			from, in["master_link_status"], in.position(), source.position())
		return in.streaming() && !in.loading() && in.contains(source.history(), source.position()), why, nil
	})
	if err != nil {
		return model.Result{}, err
	}
	if was.master() {
		e.client.sendAway(ctx) // clients may have reconnected with a stale primary address
	}
	e.setDiverged("")
	e.setOverrun(overrunError{})
	_ = e.turnLogOn(ctx, in) // Status reports a failure, and the source has the same data
	return model.Result{History: in.history(), Position: in.position()}, nil
}

// source returns the INFO of the replication source. The credentials are the same on all nodes.
func (e *Engine) source(ctx context.Context, from string) (info, error) {
	if from == "" || from == e.cfg.Address {
		return nil, fmt.Errorf("%w: source %q", model.ErrInvalid, from)
	}
	c, err := e.reach(ctx, from)
	if err != nil {
		return nil, fmt.Errorf("replication source: %w", err)
	}
	defer c.Close()
	in, err := queryInfo(ctx, c)
	if err != nil {
		return nil, fmt.Errorf("replication source %s: %w", from, err)
	}
	if in[origin], err = getOrigin(ctx, c); err != nil {
		return nil, fmt.Errorf("replication source %s: %w", from, err)
	}
	return in, nil
}

// clone preserves the local data and then lets a full resync replace them. Unless args.Force is
// set, it does nothing if the source already has all local data.
func (e *server) clone(ctx context.Context, st state, in info, args model.Args) (model.Result, error) {
	if in.master() && st.Primary && !st.Fenced {
		if fenced, err := e.refusesWrites(ctx); err != nil || !fenced {
			return model.Result{}, errors.Join(fmt.Errorf("%w: refusing to overwrite a writable primary",
				model.ErrConflict), err)
		}
	}
	source, err := e.source(ctx, args.From)
	if err != nil {
		return model.Result{}, err
	}
	if args.Force {
		if err := e.detach(ctx); err != nil {
			return model.Result{}, err
		}
		delete(in, beyond) // preserve everything, not only the end of the AOF
	} else if st.Initialised && !e.cameUpEmpty(st, in) && source.holds(in) {
		return model.Result{History: in.history(), Position: in.position()}, nil
	}
	aside := e.preservedEarlier(st, in, args.From)
	if aside == "" && in.hasData() {
		if aside, err = e.setAside(ctx, in, source); err != nil {
			return model.Result{}, fmt.Errorf("cannot preserve the old data before cloning: %w", err)
		}
	}
	// The instance stays uninitialised until the resync is complete, even across a crash.
	st.Initialised, st.Primary, st.RunID = false, false, in["run_id"]
	if err := errors.Join(e.save(st), e.deleteMarks()); err != nil {
		return model.Result{SetAside: aside}, err
	}
	e.mu.Lock()
	e.preserved = aside
	e.mu.Unlock()
	result, err := e.replicate(ctx, args.From, in)
	result.SetAside = aside
	if err != nil {
		return result, err
	}
	e.mu.Lock()
	e.drift.wasWritable, e.preserved = "", ""
	e.mu.Unlock()
	st.Initialised = true
	return result, e.save(st)
}

// preservedEarlier returns where a failed clone has preserved the data, if the same process has
// since accepted only those of the same source, or "". A copy for each attempt would fill the disk.
func (e *Engine) preservedEarlier(st state, in info, from string) string {
	e.mu.Lock()
	path := e.preserved
	e.mu.Unlock()
	same := !st.Initialised && st.RunID == in["run_id"] && in.upstream() == from
	if _, err := os.Stat(path); err != nil || !same || in.writableReplica() {
		return ""
	}
	return path
}
