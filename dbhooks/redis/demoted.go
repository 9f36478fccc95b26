package redis

import (
	"context"
	"fmt"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// catchUpTime is how long a demoted primary may go without receiving data before its promotion
// fails.
const catchUpTime = 5 * time.Second

// catchUpAfterDemotion prepares the promotion of a primary that an operator has made a replica of
// another member, as FAILOVER does. It fails while that member accepts writes, which the planner
// may not have seen yet. Once the member is fenced, it waits for its last writes and returns the
// new INFO.
func (e *server) catchUpAfterDemotion(ctx context.Context, in info) (info, error) {
	from := in.upstream()
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil || from == e.cfg.Address || !slices.Contains(cluster.Members, from) {
		return in, err // nothing would ever fence a server outside the cluster
	}
	if in["master_failover_state"] == "failover-in-progress" {
		return nil, fmt.Errorf("%w: a FAILOVER to %s is in progress; wait for it, or run `FAILOVER ABORT`",
			model.ErrConflict, from)
	}
	source, writable, err := e.finalInfo(ctx, from)
	switch {
	case err != nil && in.streaming():
		return nil, fmt.Errorf("cannot check whether replication source %s accepts writes: %w", from, err)
	case err != nil || !source.master():
		return in, nil // no more writes can come from there
	case writable:
		return nil, fmt.Errorf("%w: this server replicates from %s, which was promoted manually and still "+
			"accepts writes; the promotion will be retried once the agent there has fenced it", model.ErrConflict, from)
	}
	progressed := time.Now()
	err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		before := in
		if in, err = e.readInfo(ctx); err != nil {
			return false, "", err
		}
		if in.position() != before.position() || e.work(in) != nil {
			progressed = time.Now()
		} else if time.Since(progressed) > catchUpTime {
			return false, "", fmt.Errorf("the last writes of the manually promoted %s are not arriving; fix the "+
				"replication link, or run `REPLICAOF NO ONE` on this server to give them up", from)
		}
		return !in.loading() && in.contains(source.history(), source.position()), "catching up with " + from, nil
	})
	return in, err
}

// finalInfo returns the INFO of another server, whose offset is final unless it is writable.
func (e *Engine) finalInfo(ctx context.Context, address string) (in info, writable bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c, err := e.reach(ctx, address)
	if err != nil {
		return nil, false, err
	}
	defer c.Close()
	fenced, err := (&server{Engine: e, client: c}).refusesWrites(ctx)
	if err != nil {
		return nil, false, err
	}
	in, err = queryInfo(ctx, c)
	return in, in.master() && !fenced, err
}
