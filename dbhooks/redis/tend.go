package redis

import (
	"context"

	"ferryman/dbhooks"
)

// drift is what the engine knows about settings that were changed by hand.
type drift struct {
	writable    bool   // the server was last seen as a replica that accepts writes
	wasWritable string // run ID of a replica that has accepted writes since its last clone
}

// warnings notes the settings that INFO shows, and returns the warnings for Status.
func (e *Engine) warnings(in info) []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	d := &e.drift
	var all []string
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

// Tend implements dbhooks.Tender. It makes a replica read-only again, and gives a disconnected one
// the rotated password.
func (e *Engine) Tend(ctx context.Context) error {
	e.mu.Lock()
	last, writable := e.looks.last, e.drift.writable
	e.mu.Unlock()
	if last.Epoch == 0 {
		return nil
	}
	disconnected := last.Following != "" && !last.Streaming
	if !disconnected && !writable {
		return nil
	}
	return e.whileRunning(ctx, func(db *server, in info) error {
		if in.writableReplica() {
			return db.makeReplicaReadOnly(ctx)
		}
		return db.updateMasterauth(ctx, last.Following)
	})
}

func (e *server) makeReplicaReadOnly(ctx context.Context) error {
	return e.client.ConfigSet(ctx, "replica-read-only", "yes").Err()
}

var _ dbhooks.Tender = (*Engine)(nil)
