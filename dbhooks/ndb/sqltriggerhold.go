package ndb

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	// holdPatience is how long an SQL node waits for the others to begin or to end a hold.
	holdPatience = 30 * time.Second
	// optionalHoldPatience is the same for a table without triggers, which can do without a hold.
	optionalHoldPatience = 10 * time.Second
	// schemaWait is the value of schemaWaitVariable during a hold, in seconds. The reorganizing
	// node keeps the table locked while another waits that long for a client's transaction.
	schemaWait         = 5
	schemaWaitVariable = "@@GLOBAL.ndb_schema_dist_lock_wait_timeout"
	// schemaWaitFile has the value that the hold has replaced.
	schemaWaitFile = "ferryman-schema-wait.json"
	// lockedFile is like drainedFile, for a hold that keeps clients waiting.
	lockedFile = "ferryman-table-locked"
)

// errTableInUse means that a reorganization would make the queries on a table wait.
var errTableInUse = errors.New("commit or kill it")

// withTriggersHeld calls alter while the other SQL nodes hold the table (see sqlobjects.Hold), once
// they have found no long transaction on it. Draining those nodes instead would not stop open
// connections, and would leave no node to write the table, because alter locks it on this one.
func (s *sqlNode) withTriggersHeld(ctx context.Context, db *sql.DB, name sqlobjects.Name, alter func() error) error {
	v, err := s.placedSnapshot()
	if err != nil {
		return blocked(err.Error())
	}
	holders, hasTriggers, err := nodesToHold(ctx, db, v, name)
	if err != nil {
		return blocked(fmt.Sprintf("table %s cannot be reorganized yet: %v", name, err))
	} else if len(holders) == 0 {
		return alter()
	}
	request := sqlobjects.HoldRequest{Token: 1 + rand.IntN(math.MaxInt32-1), Requester: v.self.ID, Name: name}
	patience := optionalHoldPatience
	if hasTriggers {
		patience = holdPatience
	}
	if err = sqlobjects.RequestHold(ctx, db, request); err == nil {
		err = awaitHolds(ctx, db, request, holders, true, patience)
	}
	switch {
	case errors.Is(err, errTableInUse), ctx.Err() != nil:
		err = blocked(fmt.Sprintf("table %s cannot be reorganized yet: %v", name, cmp.Or(err, ctx.Err())))
	case err != nil && hasTriggers:
		err = blocked(fmt.Sprintf("table %s cannot be reorganized yet, because the other SQL nodes would lose its "+
			"triggers: %v", name, err))
	default:
		err = alter()
	}
	// If ctx has ended, the statement goes on, and so must the holds. Otherwise wait for them: the
	// next schema change would keep their nodes from creating the triggers.
	if sqlobjects.WithdrawRequest(ctx, db) == nil {
		_ = awaitHolds(ctx, db, request, holders, false, holdPatience)
	}
	return err
}

// nodesToHold returns the other SQL nodes, and whether any node has a trigger on the table.
func nodesToHold(ctx context.Context, db *sql.DB, v snapshot, name sqlobjects.Name) (others []int, hasTriggers bool, err error) {
	own, err := sqlobjects.ReadTriggers(ctx, db, nil)
	if err != nil {
		return nil, false, err
	}
	published, err := fetchOthers(ctx, db, v)
	if err != nil && !errors.Is(err, sqlobjects.ErrNoTable) {
		return nil, false, err
	}
	hasTriggers = len(own.TriggersOn(name)) > 0
	for _, p := range v.topology.OfRole(RoleSQL) {
		if p.Runs() && p.ID != v.self.ID {
			others = append(others, p.ID)
			hasTriggers = hasTriggers || len(published[p.ID].TriggersOn(name)) > 0
		}
	}
	if !hasTriggers {
		return others, false, nil
	}
	var servers int // the connections of a pool have one URI
	err = db.QueryRowContext(ctx, "SELECT COUNT(DISTINCT service_URI) FROM ndbinfo.processes "+
		"WHERE CAST(service_URI AS BINARY) LIKE 'mysql:%'").Scan(&servers)
	if err == nil && servers > len(others)+1 {
		err = errors.New("it has triggers, which a mysqld that Ferryman does not manage would lose (see " +
			"ndbinfo.processes); stop that server, or reorganize the table by hand")
	}
	return others, true, err
}

// awaitHolds waits until all of the nodes hold the table or, if held is false, none does.
func awaitHolds(ctx context.Context, db *sql.DB, r sqlobjects.HoldRequest, nodes []int, held bool, patience time.Duration) error {
	for deadline := time.Now().Add(patience); wait.Sleep(ctx, 200*time.Millisecond); {
		_, answers, err := sqlobjects.ReadHolds(ctx, db, r.Token)
		refusing := slices.IndexFunc(nodes, func(id int) bool { return held && answers[id] != "" })
		late := slices.IndexFunc(nodes, func(id int) bool {
			_, answered := answers[id]
			return answered != held
		})
		switch {
		case refusing >= 0:
			return fmt.Errorf("on SQL node %d, %s is using it, so that all queries on it would wait; %w",
				nodes[refusing], answers[nodes[refusing]], errTableInUse)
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
	locked  atomic.Bool          // see sqlobjects.Hold
	waiting locked.Value[string] // why clients have been waiting for too long, if they have
	cancel  locked.Value[context.CancelFunc]
	running sync.WaitGroup
	failure locked.Value[holdFailure] // the latest
}

type holdFailure struct {
	at   time.Time
	text string
}

func (h *triggerHold) warnings() (all []string) {
	if f := h.failure.Load(); time.Since(f.at) < triggerWarningLasts {
		all = append(all, f.text)
	}
	if why := h.waiting.Load(); why != "" {
		all = append(all, why)
	}
	return all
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
	redistributing := slices.ContainsFunc(v.topology.Services, func(p model.Placement) bool { return p.Stage == model.StageRedistributing })
	if !redistributing {
		s.hold.stop()
	}
	if s.hold.active.Load() {
		return
	}
	asking, cancel := context.WithTimeout(ctx, selectTimeout)
	defer cancel()
	if s.restoreSchemaWait(asking, db); !redistributing {
		return
	}
	request, _, err := sqlobjects.ReadHolds(asking, db, 0)
	if err != nil || request.Token == 0 || request.Requester == v.self.ID {
		return
	}
	ctx, stop := context.WithCancel(ctx)
	s.hold.cancel.Store(stop)
	s.hold.active.Store(true)
	s.hold.running.Go(func() {
		defer s.hold.active.Store(false)
		var watcher sync.WaitGroup
		defer watcher.Wait()
		defer stop()
		watcher.Go(func() { s.drainWhileLocked(ctx, db, request) })
		s.runHold(ctx, db, v.self.ID, request)
	})
}

// runHold holds a table until the request is withdrawn. After a failure, the next round of Tend
// begins another hold, and watchTriggers restores and reports what has been lost in between.
func (s *sqlNode) runHold(ctx context.Context, db *sql.DB, id int, request sqlobjects.HoldRequest) {
	obstacle, err := sqlobjects.FindTransaction(ctx, db, request.Name)
	if err != nil || s.shortenSchemaWait(ctx, db) != nil {
		return // the requester reports that this node has not confirmed
	}
	answered := false
	// The table is held even after a refusal, because an earlier hold may have been confirmed.
	err = sqlobjects.Hold(ctx, db, request.Name, func() bool {
		// A stalled query must not keep the hold from seeing that mysqld waits for the table.
		ctx, cancel := context.WithTimeout(ctx, drainTimeout)
		defer cancel()
		if obstacle != "" {
			answered = answered || sqlobjects.RefuseHold(ctx, db, id, request, obstacle) == nil
		}
		answered = answered || obstacle == "" && sqlobjects.ConfirmHold(ctx, db, id, request) == nil
		current, _, err := sqlobjects.ReadHolds(ctx, db, 0)
		return err != nil || current == request
	}, &s.hold.locked)
	if err != nil && ctx.Err() == nil {
		s.hold.failure.Store(holdFailure{time.Now(), fmt.Sprintf("the triggers of table %s were not protected during "+
			"its reorganization at %s: %v", request.Name, time.Now().UTC().Format(time.RFC3339), err)})
	}
	_ = sqlobjects.ConfirmHold(ctx, db, id, sqlobjects.HoldRequest{})
}

func (s *sqlNode) shortenSchemaWait(ctx context.Context, db *sql.DB) error {
	var seconds int
	err := db.QueryRowContext(ctx, "SELECT "+schemaWaitVariable).Scan(&seconds)
	if err == nil && !exists(s.path(schemaWaitFile)) {
		err = s.writeRecord(schemaWaitFile, seconds)
	}
	if err == nil {
		_, err = db.ExecContext(ctx, fmt.Sprint("SET ", schemaWaitVariable, " = ", schemaWait))
	}
	return err
}

// restoreSchemaWait undoes shortenSchemaWait, also for a previous agent. A value that an operator
// or a restart has set in the meantime stays.
func (s *sqlNode) restoreSchemaWait(ctx context.Context, db *sql.DB) {
	var original, current int
	if !exists(s.path(schemaWaitFile)) || s.readRecord(schemaWaitFile, &original) != nil {
		return
	}
	err := db.QueryRowContext(ctx, "SELECT "+schemaWaitVariable).Scan(&current)
	if err == nil && current == schemaWait {
		_, err = db.ExecContext(ctx, fmt.Sprint("SET ", schemaWaitVariable, " = ", original))
	}
	if err == nil {
		_ = removeIfExists(s.path(schemaWaitFile)) // the next round tries again
	}
}

// drainWhileLocked makes the health checks fail while a hold keeps clients waiting for longer than
// the requester does, provided that the requester is there to take them.
func (s *sqlNode) drainWhileLocked(ctx context.Context, db *sql.DB, request sqlobjects.HoldRequest) {
	defer s.hold.waiting.Store("")
	defer os.Remove(s.path(lockedFile))
	for unlocked := time.Now(); wait.Sleep(ctx, 250*time.Millisecond); {
		if !s.hold.locked.Load() {
			unlocked = time.Now()
		}
		why, replaceable := "", false
		if time.Since(unlocked) > (schemaWait+1)*time.Second {
			why = fmt.Sprintf("queries on table %s, which has been reorganized, are waiting for an open transaction%s "+
				"or a schema change; commit or kill it", request.Name, sqlobjects.SessionUsing(ctx, db, request.Name))
			_ = db.QueryRowContext(ctx, "SELECT EXISTS (SELECT 1 FROM ndbinfo.processes WHERE node_id = ?)",
				request.Requester).Scan(&replaceable)
		}
		if s.hold.waiting.Store(why); replaceable {
			_ = os.WriteFile(s.path(lockedFile), nil, 0o600)
		} else {
			_ = os.Remove(s.path(lockedFile))
		}
	}
}
