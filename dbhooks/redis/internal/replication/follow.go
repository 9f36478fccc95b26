// Package replication makes the local server a replica, without overwriting diverged data.
package replication

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/drift"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/local"
	"ferryman/dbhooks/redis/internal/persistence"
	"ferryman/dbhooks/redis/internal/serverconf"
	"ferryman/dbhooks/redis/internal/session"
	"ferryman/model"
)

// Manager runs follow and clone, and remembers why they failed.
type Manager struct {
	cfg         dbhooks.Config
	dialer      *session.Dialer
	dir         *datadir.Dir
	server      *local.Server
	config      *serverconf.Manager
	persistence *persistence.Manager
	drift       *drift.Watcher

	diverged  locked.Value[string]       // the last divergence error, until a follow, clone or promotion succeeds
	overrun   locked.Value[overrunError] // until a follow or clone succeeds
	preserved locked.Value[string]       // where an unfinished clone has preserved the old data
	outside   locked.Value[[]string]     // the replicas that are known not to be members

	sampling sync.Mutex // guards overruns, and is held during queries
	overruns overruns
}

func New(cfg dbhooks.Config, dialer *session.Dialer, dir *datadir.Dir, server *local.Server,
	config *serverconf.Manager, persistence *persistence.Manager, drift *drift.Watcher) *Manager {
	return &Manager{cfg: cfg, dialer: dialer, dir: dir, server: server, config: config, persistence: persistence,
		drift: drift}
}

// Follow replicates from a source that has all local data. A primary is demoted.
func (m *Manager) Follow(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields, args model.Args) (model.Result, error) {
	marker, err := st.Follow(args.Epoch, args.From)
	switch {
	case err != nil:
		return model.Result{}, err
	case !st.Initialised:
		return model.Result{}, errors.New("the instance has no data; clone it first")
	case m.dir.CameUpEmpty(st, in):
		return model.Result{}, datadir.ErrLost
	}
	source, err := m.dialer.Source(ctx, args.From)
	if err != nil { // a restart would not help
		return model.Result{Blockers: []string{err.Error()}}, err
	}
	if !source.Holds(in) {
		least := ""
		if in[info.Beyond] != "" {
			least = "at least "
		}
		err := fmt.Errorf("%w: this server is at offset %s%d of replication ID %s and may have "+
			"writes that primary %s (offset %d of replication ID %s) lacks; a full resync is required",
			dbhooks.ErrDiverged, least, in.Position(), in.History(), args.From, source.Position(), source.History())
		m.SetDiverged(strings.TrimPrefix(err.Error(), dbhooks.ErrDiverged.Error()+": "))
		return model.Result{}, err
	}
	st.Marker, st.RunID = marker, in["run_id"]
	if err := db.SaveState(st); err != nil {
		return model.Result{}, err
	}
	result, err := m.replicate(ctx, db, args.From, in)
	if errors.As(err, new(sourceError)) {
		result.Blockers = []string{err.Error()}
	} else if err == nil && in[info.Claimed] != "" {
		err = m.dir.AOF.DeleteMarks() // a full resync replaced the data that the marks describe
	}
	return result, err
}

// stalledAfter is how long a replica may receive nothing before its source is queried again. Redis
// itself notices a lost link only after repl-timeout.
const stalledAfter = 2 * time.Second

// replicate starts replication and waits until the replica is streaming and has caught up.
func (m *Manager) replicate(ctx context.Context, db *local.Conn, from string, was info.Fields) (model.Result, error) {
	if err := db.SetOrigin(ctx, model.Place{}); err != nil {
		return model.Result{}, err
	}
	if err := m.dialer.UpdateMasterauth(ctx, db.Client, from); err != nil {
		return model.Result{}, err
	}
	if err := db.MakeReplicaReadOnly(ctx); err != nil { // a primary hides that the setting is off
		return model.Result{}, err
	}
	m.config.ApplyPresets(ctx, db.Client) // otherwise a replica with a full disk exits on the first write
	if err := m.dialer.ReplicaOf(ctx, db.Client, from); err != nil {
		return model.Result{}, err
	}
	if err := db.AllowWrites(ctx); err != nil { // paused clients now get READONLY
		return model.Result{}, err
	}
	if was.Master() {
		db.SendAway(ctx)
	}
	var in, source info.Fields
	var lost overruns
	sampled := time.Now() // a partial resync is done before the first sample
	active := sampled
	err := dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		before := in.Position()
		if in, err = db.QueryInfo(ctx); err != nil {
			return false, "", err
		}
		if in.Position() != before {
			active = time.Now()
		}
		if time.Since(sampled) >= sampleEvery {
			if why := m.checkOverruns(ctx, &lost, from); why != "" {
				m.overrun.Store(overrunError{from, why})
				return false, "", &dbhooks.BlockedError{Reasons: []string{why}} // a restart would not help
			}
			sampled = time.Now()
		}
		// A server changes its replication ID when its first replica connects, so query the source
		// until both IDs match.
		if differs := in.History() != source.History(); differs || time.Since(active) > stalledAfter {
			now, err := m.dialer.Source(ctx, from)
			if err != nil {
				return false, "", sourceError{err}
			}
			if active = time.Now(); differs { // otherwise a slow replica might never reach the offset
				source = now
			}
		}
		why = fmt.Sprintf("the replication link to %s is %s; this replica is at offset %d, the primary at %d",
			cmp.Or(in[info.Link], from), in["master_link_status"], in.Position(), source.Position())
		return in.Streaming() && !in.Loading() && in.Contains(source.History(), source.Position()), why, nil
	})
	if err != nil {
		return model.Result{}, err
	}
	if was.Master() {
		db.SendAway(ctx) // clients may have reconnected with a stale primary address
	}
	m.SetDiverged("")
	m.overrun.Store(overrunError{})
	m.drift.ExpireTLS()
	_ = m.drift.AllowReads(ctx, db, true)    // Tend retries
	_ = m.persistence.EnableAOF(ctx, db, in) // Status reports a failure, and the source has the same data
	return in.Result(), nil
}

// Clone preserves the local data and then lets a full resync replace them. Unless args.Force is
// set, it does nothing if the source already has all local data.
func (m *Manager) Clone(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields, args model.Args) (model.Result, error) {
	if in.Master() && st.Primary && !st.Fenced {
		if fenced, err := db.RefusesWrites(ctx); err != nil || !fenced {
			return model.Result{}, errors.Join(fmt.Errorf("%w: refusing to overwrite a writable primary",
				model.ErrConflict), err)
		}
	}
	source, err := m.dialer.Source(ctx, args.From)
	if err != nil {
		return model.Result{}, err
	}
	aside := m.preservedEarlier(st, in, args.From) // Redis may have finished that resync by itself
	if args.Force = args.Force || in[info.Incomplete] != ""; args.Force {
		if err := db.Detach(ctx); err != nil {
			return model.Result{}, err
		}
		delete(in, info.Beyond) // preserve everything, not only the end of the AOF
	} else if aside == "" && st.Initialised && !m.dir.CameUpEmpty(st, in) && source.Holds(in) {
		return in.Result(), nil
	}
	if err := m.drift.AllowReads(ctx, db, in.HasData()); err != nil { // BGSAVE counts as a read
		return model.Result{}, err
	}
	if aside == "" && in.HasData() {
		if aside, err = m.persistence.Preserve(ctx, db, in, source); err != nil {
			return model.Result{}, fmt.Errorf("cannot preserve the old data before cloning: %w", err)
		}
	}
	usable := st.Initialised && in.HasData() && !args.Force
	// The instance stays uninitialised until the resync is complete, even across a crash.
	st.Initialised, st.Primary, st.RunID = false, false, in["run_id"]
	if err := errors.Join(db.SaveState(st), m.dir.AOF.DeleteMarks()); err != nil {
		return model.Result{SetAside: aside}, err
	}
	m.preserved.Store(aside)
	if args.Force {
		if err = m.dir.ForgetRejections(); err == nil {
			_, err = db.ReadInfo(ctx)
		}
		if err != nil {
			return model.Result{SetAside: aside}, err
		}
	}
	result, err := m.replicate(ctx, db, args.From, in)
	result.SetAside = aside
	if usable && errors.As(err, new(sourceError)) && stillHas(ctx, db, in) {
		st.Initialised = true // without the source, these data may be all that an operator can promote
		err = errors.Join(err, db.SaveState(st))
	}
	if err != nil {
		return result, err
	}
	m.drift.ForgetWrites()
	st.Initialised = true
	return result, db.SaveState(st)
}

// sourceError is a failure of the replication source during a resync.
type sourceError struct{ error }

func (e sourceError) Unwrap() error { return e.error }

// stillHas reports whether an unfinished resync has left the data as they were. Redis discards them
// only when it begins to load the source's snapshot.
func stillHas(ctx context.Context, db *local.Conn, was info.Fields) bool {
	now, err := db.QueryInfo(ctx)
	return err == nil && !now.Loading() && maps.Equal(now.KeyCounts(), was.KeyCounts())
}

// preservedEarlier returns where a failed clone preserved the data, if the process has since
// received data only from the same source, or "". A copy for each attempt would fill the disk.
func (m *Manager) preservedEarlier(st datadir.State, in info.Fields, from string) string {
	path := m.preserved.Load()
	same := st.RunID == in["run_id"] && in.Upstream() == from
	if _, err := os.Stat(path); err != nil || !same || in.WritableReplica() {
		return ""
	}
	return path
}

// PreserveFiles is a forced clone of a server that cannot start, for example with a corrupt AOF.
// It moves the data files away. The server then starts empty and is cloned like a new one.
func (m *Manager) PreserveFiles(ctx context.Context, from string) (model.Result, error) {
	if source, err := m.dialer.Source(ctx, from); err != nil {
		return model.Result{}, err
	} else if !source.Master() { // it may have restarted without its data
		return model.Result{}, fmt.Errorf("%w: %s is not a primary, so the local data may be the only "+
			"copy; nothing was changed", model.ErrConflict, from)
	}
	setAside, err := m.dir.MoveDataAway()
	return model.Result{SetAside: setAside}, err
}

// Diverged returns why the last follow found diverged data, or "".
func (m *Manager) Diverged() string { return m.diverged.Load() }

// SetDiverged sets the result of Diverged. Once the data are in use again, the copy of an
// unfinished clone no longer preserves them.
func (m *Manager) SetDiverged(why string) {
	if m.diverged.Store(why); why == "" {
		m.preserved.Store("")
	}
}
