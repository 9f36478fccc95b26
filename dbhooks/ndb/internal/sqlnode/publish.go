package sqlnode

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// Publisher publishes an SQL node's objects, and compares them with the others'.
type Publisher struct {
	*Server

	// Only Tend uses these.
	ReadAt     time.Time // when the objects were last read
	readTook   time.Duration
	outdated   bool                      // the objects have changed since then
	digests    string                    // of the entries that were compared then
	createdAt  time.Time                 // the last attempt to create the table
	others     map[string]sqlobjects.Set // by digest
	firstSeen  []sqlobjects.Entry        // by a new node
	awaitUntil time.Time                 // for a newer entry than those

	drift locked.Value[[]string]

	mu          sync.Mutex
	err         error // of the last round
	failedSince time.Time
}

// Exchange runs the rounds of copying, protecting and publishing.
type Exchange struct {
	*Server
	Holder    *Holder
	Copier    *Copier
	Keeper    *TriggerKeeper
	Publisher *Publisher
	Recreator *Recreator
}

const (
	// publishEvery is how often an SQL node reads and publishes its objects, and publishSoon how
	// often while another may be waiting for them.
	publishEvery = time.Minute
	publishSoon  = 2 * time.Second
	// shareTimeout limits one round of reading or creating all objects.
	shareTimeout = 5 * time.Minute
	// shareWarnAfter delays the warning about failures long enough for another node to restart.
	shareWarnAfter = 3 * time.Minute
)

// ShareObjects copies the other SQL nodes' objects to a new one. Otherwise it looks after this
// node's triggers, publishes its objects and compares them with the others'.
func (s *Exchange) ShareObjects(ctx context.Context, db *sql.DB) {
	v, err := s.PlacedSnapshot()
	if err != nil || !v.Self.Runs() || v.Launch.ID == 0 {
		return
	}
	s.Holder.serveHoldRequest(ctx, db, v)
	ctx, cancel := context.WithTimeout(ctx, shareTimeout)
	defer cancel()
	if status, err := GlobalStatus(ctx, db); err != nil || WhyNotReady(ctx, db, status) != "" {
		return
	}
	if workdir.Exists(s.Path(NewNodeFile)) {
		err = s.Copier.copyObjects(ctx, db, v)
	} else {
		err = errors.Join(s.Recreator.recreate(ctx, db, v), s.Keeper.watchTriggers(ctx, db, v), s.Publisher.publishObjects(ctx, db, v))
	}
	s.Publisher.mu.Lock()
	defer s.Publisher.mu.Unlock()
	if s.Publisher.err == nil {
		s.Publisher.failedSince = time.Now()
	}
	s.Publisher.err = err
}

// publishObjects stores this node's objects in the shared NDB table when that is due. It creates
// the table only if there are any objects, so that other clusters are left unchanged.
func (sh *Publisher) publishObjects(ctx context.Context, db *sql.DB, v local.Snapshot) error {
	entries, err := sqlobjects.List(ctx, db)
	noTable := errors.Is(err, sqlobjects.ErrNoTable)
	if err != nil && !noTable {
		return err
	}
	interval, digests := publishEvery, ""
	for _, e := range entries {
		if e.NodeID != v.Self.ID {
			digests += e.Digest
		}
	}
	if sh.outdated || digests != sh.digests || !noTable && slices.ContainsFunc(v.Topology.OfRole(product.RoleSQL), func(p model.Placement) bool {
		return p.Runs() && !slices.ContainsFunc(entries, func(e sqlobjects.Entry) bool { return isEntryOf(e, p) })
	}) {
		interval = publishSoon
	}
	if time.Since(sh.ReadAt) < max(interval, 3*sh.readTook) {
		return sh.LastError()
	}
	began := time.Now()
	own, err := sqlobjects.Read(ctx, db)
	if sh.ReadAt, sh.readTook = time.Now(), time.Since(began); err != nil {
		return err
	}
	sh.outdated, sh.digests = false, digests
	if noTable {
		if !own.HasUserObjects() {
			return nil
		}
		if err := sh.createObjectTable(ctx, db, v); err != nil {
			return err
		}
	}
	err = sqlobjects.Publish(ctx, db, v.Self.ID, v.Self.Since, own)
	if sqlrow.ErrorNumber(err) == ErOptionPreventsStatement {
		err = nil // a read-only server can still compare
	}
	return errors.Join(err, sh.compareObjects(ctx, db, v, own, entries))
}

// FetchOthers returns what the other SQL nodes have published, by node ID.
func FetchOthers(ctx context.Context, db *sql.DB, v local.Snapshot) (map[int]sqlobjects.Set, error) {
	entries, err := sqlobjects.List(ctx, db)
	all := map[int]sqlobjects.Set{}
	for _, e := range entries {
		if p, _ := v.Topology.ByID(e.NodeID); err == nil && p.ID != v.Self.ID && isEntryOf(e, p) {
			all[p.ID], err = sqlobjects.Fetch(ctx, db, p.ID)
		}
	}
	return all, err
}

func isEntryOf(e sqlobjects.Entry, p model.Placement) bool {
	return e.NodeID == p.ID && e.Since == p.Since
}

// createObjectTable creates the shared table. It limits retries, as each takes NDB's schema lock.
func (sh *Publisher) createObjectTable(ctx context.Context, db *sql.DB, v local.Snapshot) error {
	status, err := sh.Cluster.Status(ctx, v.ManagementAddrs(), v.Self.ID)
	if err != nil {
		return err
	}
	versions := map[mgm.Version]bool{}
	for _, n := range status.OfType(mgm.Data) {
		if cluster.HasContact(status, n.ID) {
			versions[n.Version] = true
		}
	}
	if len(versions) > 1 {
		return errors.New("no table may be created while the data nodes run different versions")
	}
	if time.Since(sh.createdAt) < publishEvery {
		return sh.LastError()
	}
	sh.createdAt = time.Now()
	return sqlobjects.CreateTable(ctx, db)
}

// compareObjects records the differences from the other SQL nodes, and removes the entries of
// nodes that have left.
func (sh *Publisher) compareObjects(
	ctx context.Context, db *sql.DB, v local.Snapshot, own sqlobjects.Set, entries []sqlobjects.Entry,
) (err error) {
	var drift []string
	others := map[string]sqlobjects.Set{}
	for _, e := range entries {
		p, placed := v.Topology.ByID(e.NodeID)
		if !placed && e.Since <= v.Topology.Generation { // otherwise this host's topology is outdated
			_ = sqlobjects.Remove(ctx, db, e) // the next round tries again
		}
		if _, compared := others[e.Digest]; compared || p.ID == v.Self.ID || !isEntryOf(e, p) {
			continue
		}
		theirs, cached := sh.others[e.Digest]
		if !cached {
			if theirs, err = sqlobjects.Fetch(ctx, db, e.NodeID); err != nil {
				return err
			}
		}
		others[e.Digest] = theirs
		if found := own.Differences(theirs); len(found) > 0 && drift == nil {
			drift = []string{fmt.Sprintf("this SQL node differs from SQL node %d: %s; NDB does not distribute "+
				"these objects, so create, change or drop them on every SQL node", p.ID, local.FirstFew(found))}
		}
	}
	sh.others = others
	sh.drift.Store(drift)
	return nil
}

func (sh *Publisher) LastError() error {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.err
}

func (sh *Publisher) Warnings() []string {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	all := slices.Clone(sh.drift.Load())
	if sh.err != nil && time.Since(sh.failedSince) > shareWarnAfter && sqlrow.ErrorNumber(sh.err) != ErOptionPreventsStatement {
		all = append(all, "lost triggers may not be restored, and a new SQL node would not get this one's "+
			"current triggers, views, routines, events and local accounts: "+sh.err.Error())
	}
	return all
}
