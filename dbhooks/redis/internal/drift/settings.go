// Package drift detects settings, users and files that were changed by hand.
package drift

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/local"
	"ferryman/dbhooks/redis/internal/serverconf"
	"ferryman/dbhooks/redis/internal/session"
	"ferryman/model"
)

// Watcher remembers what was changed by hand.
type Watcher struct {
	cfg    dbhooks.Config
	dialer *session.Dialer
	dir    *datadir.Dir
	server *local.Server
	config *serverconf.Manager

	program     locked.Value[string] // the server's executable
	maxmemory   atomic.Uint64        // as last seen
	overridden  locked.Value[overridden]
	unsaved     locked.Value[unsavedUsers]
	tended      atomic.Bool // Tend has run, so this is the agent's engine
	nextStart   locked.Value[startVerdict]
	startValues locked.Value[startValues]
	tls         locked.Value[tlsVerdict]

	servesReads atomic.Bool          // replica-serve-stale-data is known to be on
	writable    atomic.Bool          // the server was last seen as a replica that accepts writes
	wasWritable locked.Value[string] // run ID of a replica that has accepted writes since its last clone
}

func New(cfg dbhooks.Config, dialer *session.Dialer, dir *datadir.Dir, server *local.Server,
	config *serverconf.Manager) *Watcher {
	return &Watcher{cfg: cfg, dialer: dialer, dir: dir, server: server, config: config}
}

// compareEvery is how often the server's settings are compared with the parameters.
const compareEvery = 30 * time.Second

// overridden is the result of comparing the server's settings with the parameters.
type overridden struct {
	at                 time.Time
	parameters, values map[string]string
	maxmemory          uint64
	warnings, advice   []string
	moved              string // a warning if the data directory was moved under the server

	upstream string // the primary with which the users were compared
	users    aclUsers
	differs  []string // about users
}

// isRecent reports whether the result still applies. Nothing is compared during a pause.
func (o overridden) isRecent() bool { return time.Since(o.at) < 2*compareEvery }

// Overridden returns model.Instance.Overridden.
func (w *Watcher) Overridden() map[string]string {
	keys := map[string]string{}
	if last := w.overridden.Load(); last.isRecent() {
		for _, warning := range last.warnings {
			keys[warning] = "database.parameters"
		}
	}
	return keys
}

// Warnings notes the settings that INFO shows, and returns the warnings for Status.
func (w *Watcher) Warnings(in info.Fields) []string {
	w.program.Store(in["executable"])
	w.maxmemory.Store(in.Number("maxmemory"))
	var all []string
	if last := w.overridden.Load(); last.isRecent() {
		all = slices.Concat(last.warnings, w.Volatile())
		if last.moved != "" {
			all = append(all, last.moved)
		}
	}
	w.writable.Store(in.WritableReplica())
	switch {
	case in.WritableReplica():
		w.wasWritable.Store(in["run_id"])
		all = append(all, "replica-read-only is off, so this replica accepts writes that no other node "+
			"receives; run `CONFIG SET replica-read-only yes`")
	case w.wasWritable.Load() == in["run_id"] && !in.Master():
		all = append(all, "replica-read-only was off, so this replica may have writes that the primary "+
			"lacks; run `ferryman reinit` for this node")
	}
	return all
}

// Differs returns the differences from the primary that clients would see after a switchover.
func (w *Watcher) Differs(in info.Fields) []string {
	if last := w.overridden.Load(); last.isRecent() && last.upstream == in.Upstream() {
		return slices.Clone(last.differs)
	}
	return nil
}

// Volatile returns what a restart of the server would lose. The answer does not expire, because a
// restart often follows a change of the parameters or a pause at once.
func (w *Watcher) Volatile() []string { return slices.Clone(w.unsaved.Load().lost) }

// Expire discards the last comparison, so that the next Tend repeats it.
func (w *Watcher) Expire() {
	w.overridden.Update(func(o *overridden) { o.at = time.Time{} })
}

// ForgetWrites records that a clone has replaced any writes that the replica had accepted.
func (w *Watcher) ForgetWrites() {
	w.wasWritable.Store("")
}

// Tend implements redis.Engine.Tend. status returns the last observation.
func (w *Watcher) Tend(ctx context.Context, status func() model.Instance) error {
	return errors.Join(w.tendReads(ctx, status()), w.tendTLS(ctx, status()), w.tendSettings(ctx, status))
}

func (w *Watcher) tendSettings(ctx context.Context, status func() model.Instance) error {
	last := status()
	writable := w.writable.Load()
	if last.Epoch == 0 {
		return nil
	}
	w.tendNextStart(ctx)
	if last.Healthy {
		_ = w.dir.PrepareRoleChange() // only saves time
	}
	disconnected := last.Following != "" && !last.Streaming
	if !disconnected && !writable {
		return w.compareParameters(ctx, status().Following)
	}
	err := w.server.WhileRunning(ctx, func(db *local.Conn, in info.Fields) error {
		if in.WritableReplica() {
			return db.MakeReplicaReadOnly(ctx)
		}
		return w.dialer.UpdateMasterauth(ctx, db.Client, last.Following)
	})
	return errors.Join(err, w.compareParameters(ctx, status().Following))
}

// compareParameters updates the warnings about parameters that are not in effect and about users,
// and the default backlog size, if that is due. It starts a temporary server only after a start or
// a change, or if the operator has defined users.
func (w *Watcher) compareParameters(ctx context.Context, upstream string) error {
	last := w.overridden.Load()
	c := w.server.ShareConnection(ctx)
	if c == nil {
		return nil
	}
	defer c.Close()
	// A new user is noticed at once, because a planned restart may follow within seconds.
	users, unlisted := w.listUsers(ctx, c)
	// So is a new maxmemory, because keys are evicted for as long as the backlog does not fit it.
	now := overridden{at: time.Now(), users: users, maxmemory: w.maxmemory.Load()}
	if time.Since(last.at) < compareEvery && reflect.DeepEqual(users, last.users) && now.maxmemory == last.maxmemory {
		return nil
	}
	unfitted := w.config.FitBacklog(ctx, c)
	var err error
	if now.parameters, err = w.dir.Parameters(); err == nil {
		now.values, err = session.Values(ctx, c, conf.SettingsOf(now.parameters))
	}
	unchecked := w.checkSavedUsers(ctx, c, users, unlisted, now.parameters)
	if maps.Equal(now.parameters, last.parameters) && maps.Equal(now.values, last.values) {
		now.warnings = last.warnings
	} else if err == nil {
		now.warnings, err = w.config.Differences(ctx, w.program.Load(), now.parameters, now.values)
		for i := range now.warnings {
			now.warnings[i] += "; undo the CONFIG SET, restart Redis, or change database.parameters"
		}
	}
	if err != nil {
		now = overridden{at: now.at, users: users, maxmemory: now.maxmemory}
	} else {
		now.upstream = upstream
		now.differs = w.compareUsers(ctx, c)
		now.advice, _ = w.transientSettings(ctx, c, now.parameters) // Status reports the causes
	}
	if unchecked != nil {
		now.differs = append(now.differs, "could not compare the ACL users with the configuration: "+unchecked.Error())
	}
	if set, err := c.ConfigGet(ctx, "dir").Result(); err == nil && !files.Same(set["dir"], w.cfg.Dir) {
		now.moved = fmt.Sprintf("the server's data directory %s was moved or deleted (it is now %q), so the "+
			"server would restart without its data; run `ferryman restart` for this node, after a "+
			"switchover if it is the primary", w.cfg.Dir, set["dir"])
	}
	w.overridden.Store(now)
	return errors.Join(err, unfitted)
}
