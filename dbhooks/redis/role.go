package redis

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/local"
	"ferryman/dbhooks/redis/internal/persistence"
	"ferryman/dbhooks/redis/internal/replication"
	"ferryman/dbhooks/redis/internal/session"
	"ferryman/model"
)

// roleManager changes the role of the local server.
type roleManager struct {
	cfg         dbhooks.Config
	dialer      *session.Dialer
	dir         *datadir.Dir
	persistence *persistence.Manager
	replication *replication.Manager
}

func newRoleManager(cfg dbhooks.Config, dialer *session.Dialer, dir *datadir.Dir, persistence *persistence.Manager,
	replication *replication.Manager) *roleManager {
	return &roleManager{cfg, dialer, dir, persistence, replication}
}

// Initialise records that a database exists. An empty server needs no other setup.
func (m *roleManager) Initialise(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields) (model.Result, error) {
	switch {
	case st.Initialised && st.Epoch == 0 && !in.HasData():
	case st.Initialised:
		return model.Result{}, fmt.Errorf("%w: cannot initialise: this node has, or once had, a "+
			"database; nothing was changed", model.ErrConflict)
	case in.HasData():
		return model.Result{}, fmt.Errorf("%w: cannot initialise: the server already contains keys; "+
			"nothing was changed", model.ErrConflict)
	}
	st.Initialised, st.RunID = true, in["run_id"]
	return in.Result(), errors.Join(db.SaveState(st), m.persistence.EnableAOF(ctx, db, in))
}

// Promote makes the server the primary of args.Epoch.
func (m *roleManager) Promote(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields, args model.Args) (model.Result, error) {
	var result model.Result
	marker, err := st.Promote(args.Epoch)
	if err == nil {
		err = m.dir.CheckPromotable(st, in)
	}
	if err == nil && st.Primary && in.Upstream() != "" {
		in, err = m.catchUpAfterDemotion(ctx, db, in)
	}
	if err != nil {
		return result, err
	}
	if err := m.listenOnClusterAddress(ctx, db); err != nil {
		return result, err
	}
	st.Marker, st.RunID = marker, in["run_id"]
	if err := db.SaveState(st); err != nil {
		return result, err
	}
	if !in.Master() {
		if err := db.SetOrigin(ctx, in.Place()); err != nil {
			return result, err
		}
		if err := db.CloseToWrites(ctx); err != nil {
			return result, err
		}
		if lacksBacklog(in) {
			if err := createBacklog(ctx, db, in.Place()); err != nil {
				return result, err
			}
		}
		if err := db.Do(ctx, "replicaof", "no", "one").Err(); err != nil {
			return result, err
		}
	}
	if err := db.AcceptWrites(ctx); err != nil {
		return result, err
	}
	_ = m.persistence.EnableAOF(ctx, db, in) // Status reports a failure; a primary with a full disk beats none
	m.replication.SetDiverged("")
	if in[info.Incomplete] != "" { // an operator has chosen these data
		_ = m.dir.ForgetRejections() // otherwise the server is cloned after its demotion
	}
	if in, err = db.QueryInfo(ctx); err != nil {
		return result, err
	}
	if !in.Master() {
		return result, errors.New("the server is still a replica after REPLICAOF NO ONE; check whether a " +
			"Sentinel or another tool also manages it")
	}
	return in.Result(), nil
}

// listenOnClusterAddress makes the server also listen on its cluster address. Clients keep their
// connections.
func (m *roleManager) listenOnClusterAddress(ctx context.Context, db *local.Conn) error {
	now, err := m.dialer.RestrictiveBind(ctx, db.Client)
	if err != nil || now == "" {
		return err
	}
	host, _, err := net.SplitHostPort(m.cfg.Bind())
	if err != nil {
		return err
	}
	if err := db.ConfigSet(ctx, "bind", now+" "+host).Err(); err != nil {
		return fmt.Errorf("cannot make Redis also listen on %s: %w", host, err)
	}
	return nil
}

// catchUpTime is how long a demoted primary may go without receiving data before its promotion
// fails.
const catchUpTime = 5 * time.Second

// catchUpAfterDemotion prepares the promotion of a primary that an operator has made a replica of
// another member, as FAILOVER does. It fails while that member accepts writes, which the planner
// may not have seen yet. Once the member is fenced, it waits for its last writes and returns the
// new INFO.
func (m *roleManager) catchUpAfterDemotion(ctx context.Context, db *local.Conn, in info.Fields) (info.Fields, error) {
	from := in.Upstream()
	cluster, err := dbhooks.ReadClusterInfo(m.cfg.Dir)
	if err != nil || from == m.cfg.Address || !slices.Contains(cluster.Members, from) {
		return in, err // nothing would ever fence a server outside the cluster
	}
	if in["master_failover_state"] == "failover-in-progress" {
		return nil, fmt.Errorf("%w: a FAILOVER to %s is in progress; wait for it, or run `FAILOVER ABORT`",
			model.ErrConflict, from)
	}
	source, writable, err := m.finalInfo(ctx, from)
	switch {
	case err != nil && in.Streaming():
		return nil, fmt.Errorf("cannot check whether replication source %s accepts writes: %w", from, err)
	case err != nil || !source.Master():
		return in, nil // no more writes can come from there
	case writable:
		return nil, fmt.Errorf("%w: this server replicates from %s, which was promoted manually and still "+
			"accepts writes; the promotion will be retried once the agent there has fenced it", model.ErrConflict, from)
	}
	progressed := time.Now()
	err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		before := in
		if in, err = db.ReadInfo(ctx); err != nil {
			return false, "", err
		}
		if in.Position() != before.Position() || m.persistence.Work(in) != nil {
			progressed = time.Now()
		} else if time.Since(progressed) > catchUpTime {
			return false, "", fmt.Errorf("the last writes of the manually promoted %s are not arriving; fix the "+
				"replication link, or run `REPLICAOF NO ONE` on this server to give them up", from)
		}
		return !in.Loading() && in.Contains(source.History(), source.Position()), "catching up with " + from, nil
	})
	return in, err
}

// finalInfo returns the INFO of another server, whose offset is final unless it is writable.
func (m *roleManager) finalInfo(ctx context.Context, address string) (in info.Fields, writable bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c, err := m.dialer.Reach(ctx, address)
	if err != nil {
		return nil, false, err
	}
	defer c.Close()
	fenced, err := c.RefusesWrites(ctx)
	if err != nil {
		return nil, false, err
	}
	in, err = c.QueryInfo(ctx)
	return in, in.Master() && !fenced, err
}

// Fence blocks writes and returns the final offset. Package redis explains the order.
func (m *roleManager) Fence(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields, args model.Args) (model.Result, error) {
	marker, err := st.Fence(args.Epoch)
	if err != nil {
		return model.Result{}, err
	}
	if in.Master() { // first, because saving the marker on a slow disk could miss the deadline
		if err := db.ForbidWrites(ctx); err != nil {
			return model.Result{}, err
		}
	}
	if marker != st.Marker {
		st.Marker = marker
		// A full disk must not prevent a fence. Even without the marker, this process rejects
		// writes and the next one starts read-only.
		if err := db.SaveState(st); err != nil && !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EDQUOT) {
			return model.Result{}, err
		}
		// A concurrent promotion may have read the old marker and enabled writes again.
		if refuses, err := db.RefusesWrites(ctx); err != nil || in.Master() && !refuses {
			if err = errors.Join(err, db.ForbidWrites(ctx)); err != nil {
				return model.Result{}, err
			}
		}
	}
	// Return no position if the server has a replication ID generated at its start, because no
	// replica could ever reach it.
	if in, err = db.ReadInfo(ctx); err != nil || in.Untouched() {
		return model.Result{}, err
	}
	return in.Result(), nil
}

// Unfence undoes a fence, and lets a primary accept writes again.
func (m *roleManager) Unfence(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields, args model.Args) (model.Result, error) {
	marker, err := st.Unfence(args.Epoch)
	if err != nil {
		return model.Result{}, err
	}
	if marker != st.Marker {
		st.Marker = marker
		if err := db.SaveState(st); err != nil {
			return model.Result{}, err
		}
	}
	if !in.Master() || !st.Primary {
		return model.Result{}, nil
	}
	err = db.AcceptWrites(ctx)
	_ = m.persistence.EnableAOF(ctx, db, in) // a canceled stop may have disabled the AOF
	return model.Result{}, err
}
