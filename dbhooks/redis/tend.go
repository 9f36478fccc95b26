package redis

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/dbhooks"
)

// drift is what the engine knows about settings that were changed by hand.
type drift struct {
	writable    bool   // the server was last seen as a replica that accepts writes
	wasWritable string // run ID of a replica that has accepted writes since its last clone

	program    string // the server's executable
	overridden overridden
}

// compareEvery is how often the server's settings are compared with the parameters.
const compareEvery = 30 * time.Second

// overridden is the result of comparing the server's settings with the parameters.
type overridden struct {
	at                 time.Time
	parameters, values map[string]string
	warnings           []string
	moved              string // a warning if the data directory was moved under the server

	upstream         string   // the primary with which the users were compared
	differs, unsaved []string // about users
}

// warnings notes the settings that INFO shows, and returns the warnings for Status.
func (e *Engine) warnings(in info) []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	d := &e.drift
	d.program = in["executable"]
	var all []string
	if time.Since(d.overridden.at) < 2*compareEvery { // nothing is compared during a pause
		all = slices.Concat(d.overridden.warnings, d.overridden.unsaved)
		if d.overridden.moved != "" {
			all = append(all, d.overridden.moved)
		}
	}
	switch d.writable = in.writableReplica(); {
	case d.writable:
		d.wasWritable = in["run_id"]
		all = append(all, "replica-read-only is off, so this replica accepts writes that no other node "+
			"receives; run `CONFIG SET replica-read-only yes`")
	case d.wasWritable == in["run_id"] && !in.master():
		all = append(all, "replica-read-only was off, so this replica may have writes that the primary "+
			"lacks; run `ferryman reinit` for this node")
	}
	return all
}

// differs returns what a switchover to this server would change.
func (e *Engine) differs(in info) []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	if last := e.drift.overridden; time.Since(last.at) < 2*compareEvery && last.upstream == in.upstream() {
		return slices.Clone(last.differs)
	}
	return nil
}

// Tend implements dbhooks.Tender. It makes a replica read-only again, gives a disconnected one the
// rotated password, and looks for overridden parameters and an invalid configuration.
func (e *Engine) Tend(ctx context.Context) error {
	e.mu.Lock()
	last, writable := e.looks.last, e.drift.writable
	e.mu.Unlock()
	if last.Epoch == 0 {
		return nil
	}
	e.tendNextStart(ctx)
	if last.Healthy {
		_ = e.prepareRoleChange() // only saves time
	}
	disconnected := last.Following != "" && !last.Streaming
	if !disconnected && !writable {
		return e.compareParameters(ctx)
	}
	err := e.whileRunning(ctx, func(db *server, in info) error {
		if in.writableReplica() {
			return db.makeReplicaReadOnly(ctx)
		}
		return db.updateMasterauth(ctx, last.Following)
	})
	return errors.Join(err, e.compareParameters(ctx))
}

// compareParameters updates the warnings about parameters that are not in effect and about users,
// if that is due. It starts a temporary server only after a value has changed, or if the operator
// has defined users.
func (e *Engine) compareParameters(ctx context.Context) error {
	e.mu.Lock()
	last, program, upstream := e.drift.overridden, e.drift.program, e.looks.last.Following
	e.mu.Unlock()
	if time.Since(last.at) < compareEvery {
		return nil
	}
	c := e.shareConnection(ctx)
	if c == nil {
		return nil
	}
	defer c.Close()
	now := overridden{at: time.Now()}
	var err error
	if now.parameters, err = e.parameters(); err == nil {
		now.values, err = values(ctx, c, settingsOf(now.parameters))
	}
	if maps.Equal(now.parameters, last.parameters) && maps.Equal(now.values, last.values) {
		now.warnings = last.warnings
	} else if err == nil {
		now.warnings, err = e.differences(ctx, program, now.parameters, now.values)
		for i := range now.warnings {
			now.warnings[i] += "; undo the CONFIG SET, restart Redis, or change database.parameters"
		}
	}
	if err != nil {
		now = overridden{at: now.at}
	} else {
		now.upstream = upstream
		now.differs, now.unsaved = e.compareUsers(ctx, c, now.parameters)
	}
	if set, err := c.ConfigGet(ctx, "dir").Result(); err == nil && !sameDirectory(set["dir"], e.cfg.Dir) {
		now.moved = fmt.Sprintf("the server's data directory %s was moved or deleted (it is now %q), so the "+
			"server would restart without its data; run `ferryman restart` for this node, after a "+
			"switchover if it is the primary", e.cfg.Dir, set["dir"])
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.drift.overridden = now
	return err
}

func (e *server) makeReplicaReadOnly(ctx context.Context) error {
	return e.client.ConfigSet(ctx, "replica-read-only", "yes").Err()
}

var _ dbhooks.Tender = (*Engine)(nil)
