package ndb

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/internal/wait"
	"ferryman/model"
)

// holdPatience is how long an SQL node waits for the others to begin or to end a hold.
const holdPatience = 30 * time.Second

// withTriggersHeld calls alter while the other SQL nodes hold the table, if any may have triggers
// on it; see sqlobjects.Hold. Draining those nodes instead would not stop open connections, and
// would leave no node to write the table, because alter locks it on this one.
func (s *sqlNode) withTriggersHeld(ctx context.Context, db *sql.DB, name sqlobjects.Name, alter func() error) error {
	v, err := s.placedSnapshot()
	if err != nil {
		return blocked(err.Error())
	}
	holders, err := nodesToHold(ctx, db, v, name)
	if err != nil {
		return blocked(fmt.Sprintf("table %s cannot be reorganized yet: %v", name, err))
	} else if len(holders) == 0 {
		return alter()
	}
	request := sqlobjects.HoldRequest{Token: 1 + rand.IntN(math.MaxInt32-1), Requester: v.self.ID, Name: name}
	if err = sqlobjects.RequestHold(ctx, db, request); err == nil {
		err = awaitHolds(ctx, db, request, holders, true)
	}
	if err != nil {
		err = blocked(fmt.Sprintf("table %s cannot be reorganized yet, because the other SQL nodes would lose its "+
			"triggers: %v", name, err))
	} else {
		err = alter()
	}
	// If ctx has ended, the statement goes on, and so must the holds. Otherwise wait for them: the
	// next schema change would keep their nodes from creating the triggers.
	if sqlobjects.WithdrawRequest(ctx, db) == nil {
		_ = awaitHolds(ctx, db, request, holders, false)
	}
	return err
}

// nodesToHold returns the other SQL nodes, unless no node has a trigger on the table.
func nodesToHold(ctx context.Context, db *sql.DB, v snapshot, name sqlobjects.Name) (others []int, err error) {
	own, err := sqlobjects.ReadTriggers(ctx, db, nil)
	if err != nil {
		return nil, err
	}
	published, err := fetchOthers(ctx, db, v)
	if err != nil && !errors.Is(err, sqlobjects.ErrNoTable) {
		return nil, err
	}
	hasTriggers := len(own.TriggersOn(name)) > 0
	for _, p := range v.topology.OfRole(RoleSQL) {
		if p.Runs() && p.ID != v.self.ID {
			others = append(others, p.ID)
			hasTriggers = hasTriggers || len(published[p.ID].TriggersOn(name)) > 0
		}
	}
	if !hasTriggers {
		return nil, nil
	}
	var servers int // the connections of a pool have one URI
	err = db.QueryRowContext(ctx, "SELECT COUNT(DISTINCT service_URI) FROM ndbinfo.processes "+
		"WHERE CAST(service_URI AS BINARY) LIKE 'mysql:%'").Scan(&servers)
	if err == nil && servers > len(others)+1 {
		err = errors.New("it has triggers, which a mysqld that Ferryman does not manage would lose (see " +
			"ndbinfo.processes); stop that server, or reorganize the table by hand")
	}
	return others, err
}

// awaitHolds waits until all of the nodes hold the table or, if held is false, none does.
func awaitHolds(ctx context.Context, db *sql.DB, r sqlobjects.HoldRequest, nodes []int, held bool) error {
	for deadline := time.Now().Add(holdPatience); wait.Sleep(ctx, 200*time.Millisecond); {
		_, confirmed, err := sqlobjects.ReadHolds(ctx, db, r.Token)
		late := slices.IndexFunc(nodes, func(id int) bool { return slices.Contains(confirmed, id) != held })
		switch {
		case err == nil && late < 0:
			return nil
		case time.Now().Before(deadline):
		case err != nil:
			return err
		default:
			return fmt.Errorf("SQL node %d has not confirmed that it protects them, for which it needs a running "+
				"agent of this version, and super_read_only off", nodes[late])
		}
	}
	return ctx.Err()
}

// triggerHold owns the goroutine that holds a table for another SQL node.
type triggerHold struct {
	active  atomic.Bool
	locked  atomic.Bool // see sqlobjects.Hold
	cancel  locked.Value[context.CancelFunc]
	running sync.WaitGroup
	failure locked.Value[holdFailure] // the latest
}

type holdFailure struct {
	at   time.Time
	text string
}

func (h *triggerHold) warnings() []string {
	if f := h.failure.Load(); time.Since(f.at) < triggerWarningLasts {
		return []string{f.text}
	}
	return nil
}

func (h *triggerHold) stop() {
	if cancel := h.cancel.Load(); cancel != nil {
		cancel()
	}
	h.running.Wait()
}

// serveHoldRequest begins a hold if another SQL node has asked for one. The hold outlasts the call,
// but not ctx.
func (s *sqlNode) serveHoldRequest(ctx context.Context, db *sql.DB, v snapshot) {
	if !slices.ContainsFunc(v.topology.Services, func(p model.Placement) bool { return p.Stage == model.StageRedistributing }) {
		s.hold.stop()
		return
	}
	if s.hold.active.Load() {
		return
	}
	asking, cancel := context.WithTimeout(ctx, selectTimeout)
	defer cancel()
	request, _, err := sqlobjects.ReadHolds(asking, db, 0)
	if err != nil || request.Token == 0 || request.Requester == v.self.ID {
		return
	}
	ctx, stop := context.WithCancel(ctx)
	s.hold.cancel.Store(stop)
	s.hold.active.Store(true)
	s.hold.running.Go(func() {
		defer s.hold.active.Store(false)
		defer stop()
		s.hold.run(ctx, db, v.self.ID, request)
	})
}

// run holds a table until the request is withdrawn. After a failure, the next round of Tend
// begins another hold, and watchTriggers restores and reports what has been lost in between.
func (h *triggerHold) run(ctx context.Context, db *sql.DB, id int, request sqlobjects.HoldRequest) {
	confirmed := false
	err := sqlobjects.Hold(ctx, db, request.Name, func() bool {
		// A stalled query must not keep the hold from seeing that mysqld waits for the table.
		ctx, cancel := context.WithTimeout(ctx, drainTimeout)
		defer cancel()
		confirmed = confirmed || sqlobjects.ConfirmHold(ctx, db, id, request) == nil
		current, _, err := sqlobjects.ReadHolds(ctx, db, 0)
		return err != nil || current == request
	}, &h.locked)
	if err != nil && ctx.Err() == nil {
		h.failure.Store(holdFailure{time.Now(), fmt.Sprintf("the triggers of table %s were not protected during "+
			"its reorganization at %s: %v", request.Name, time.Now().UTC().Format(time.RFC3339), err)})
	}
	_ = sqlobjects.ConfirmHold(ctx, db, id, sqlobjects.HoldRequest{})
}
