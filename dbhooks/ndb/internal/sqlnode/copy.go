package sqlnode

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// Copier gives a new SQL node the objects of another.
type Copier struct {
	*Server
	Publisher *Publisher
}

const (
	// NewNodeFile keeps an SQL node out of service until it has the other SQL nodes' objects. It
	// is written only before a data directory is created, so it never affects a node that serves.
	NewNodeFile = "ferryman-awaiting-objects"
	// awaitsRestart is the content of that file once only a restart remains.
	awaitsRestart = "restart\n"
	// CopyNotesFile lists what the operator should know about the copy.
	CopyNotesFile = "ferryman-copy-notes.json"

	// sourcePatience is how long a new SQL node waits for another to publish its current objects.
	sourcePatience = 30 * time.Second
)

// MarkIfNew is called before the data directory is created. The first SQL nodes of a cluster have
// nothing to copy.
func (s *Copier) MarkIfNew(v local.Snapshot) error {
	if err := workdir.RemoveIfExists(s.Path(triggersFile)); err != nil {
		return err
	}
	if v.Self.Since <= 1 && v.Launch.ID == 0 {
		return nil
	}
	return s.WriteFile(NewNodeFile, nil)
}

// CanHide reports whether the agent can reach a server that does not listen on its port. A new SQL
// node should not listen: it would reject the accounts that it lacks, which makes clients give up
// instead of trying the next host, and its writes would miss triggers.
func (s *Copier) CanHide() bool {
	connect := s.Cfg.Extra[option.KeyConnect]
	return connect == "" || filepath.IsAbs(connect)
}

func (s *Copier) AwaitsRestart() bool {
	content, _ := os.ReadFile(s.Path(NewNodeFile))
	return string(content) == awaitsRestart
}

// DescribeNewNode reports whether the server is still waiting for its objects, and if so says why.
func (s *Copier) DescribeNewNode(in *model.Instance) bool {
	if !workdir.Exists(s.Path(NewNodeFile)) {
		return false
	}
	in.Reason = "this SQL node is new, and is waiting for the triggers, views, routines, events and " +
		"local accounts of the others"
	if s.AwaitsRestart() {
		in.Reason = "mysqld has copied the objects of the other SQL nodes, and must restart to serve clients"
		in.Membership.Needs, in.Membership.Why = model.NeedsRestart, in.Reason
	} else if err := s.Publisher.LastError(); err != nil {
		in.Reason += fmt.Sprintf(": %v; to let it serve as it is, delete %s and run `ferryman restart NODE`",
			err, s.Path(NewNodeFile))
	}
	return true
}

// copyObjects gives a new SQL node the objects of another, and then lets it serve.
func (s *Copier) copyObjects(ctx context.Context, db *sql.DB, v local.Snapshot) error {
	if s.AwaitsRestart() {
		return nil
	}
	var readOnly bool
	if err := db.QueryRowContext(ctx, "SELECT @@super_read_only").Scan(&readOnly); err != nil {
		return err
	} else if readOnly { // no write can miss a trigger either
		return s.finishCopy(false, "super_read_only kept this SQL node from copying the triggers, views, routines, "+
			"events and local accounts of the others; create those that you use")
	}
	// Wait only for older SQL nodes, so that new nodes do not wait for each other. A node whose
	// data directory was replaced counts as the newest.
	rebuilt := len(workdir.ListPreserved(&s.PreservedDirs, s.DataDir())) > 0
	hasElder := slices.ContainsFunc(v.Topology.OfRole(product.RoleSQL), func(p model.Placement) bool {
		older := cmp.Or(cmp.Compare(p.Since, v.Self.Since), cmp.Compare(p.ID, v.Self.ID)) < 0
		return p.Runs() && (older || rebuilt && p.ID != v.Self.ID)
	})
	entries, err := sqlobjects.List(ctx, db)
	if errors.Is(err, sqlobjects.ErrNoTable) {
		if err = nil; hasElder { // the others publish as soon as the table exists
			err = s.Publisher.createObjectTable(ctx, db, v)
		}
	}
	switch {
	case err != nil:
		return err
	case slices.ContainsFunc(entries, func(e sqlobjects.Entry) bool { return isEntryOf(e, v.Self) }):
		return sqlobjects.MarkRebuilt(ctx, db, v.Self.ID) // the next round goes on
	case len(entries) == 0 && hasElder:
		return errors.New("no other SQL node has published them yet, which needs a running agent of this version")
	case len(entries) == 0:
		return s.finishCopy(false, "no earlier SQL node had published any triggers, views, routines, events or "+
			"local accounts, so this one has none; create those that you use")
	}
	source, current, found := s.Publisher.chooseSource(v, entries, time.Now())
	if !found {
		return nil
	}
	return s.copyFrom(ctx, db, v, source, current)
}

// chooseSource returns the oldest node that has published since this one began to wait. If none
// does in time, it returns the most recent entry, which may be that of this node's predecessor.
func (sh *Publisher) chooseSource(
	v local.Snapshot, entries []sqlobjects.Entry, now time.Time,
) (source sqlobjects.Entry, current, found bool) {
	if sh.awaitUntil.IsZero() {
		sh.firstSeen, sh.awaitUntil = entries, now.Add(sourcePatience)
	}
	for _, e := range entries {
		if !slices.Contains(sh.firstSeen, e) {
			return e, true, true
		}
	}
	if len(v.Topology.OfRole(product.RoleSQL)) > 1 && now.Before(sh.awaitUntil) {
		return source, false, false
	}
	return slices.MaxFunc(entries, func(a, b sqlobjects.Entry) int { return a.At.Compare(b.At) }), false, true
}

func (s *Copier) copyFrom(ctx context.Context, db *sql.DB, v local.Snapshot, source sqlobjects.Entry, current bool) error {
	objects, err := sqlobjects.Fetch(ctx, db, source.NodeID)
	if err != nil {
		return err
	}
	var notes []string
	if !current {
		notes = append(notes, fmt.Sprintf("this SQL node has the triggers, views, routines, events and local accounts "+
			"that SQL node %d had at %s; repeat any later changes", source.NodeID, source.At.Format(time.RFC3339)))
	}
	// Disable the events, which may run elsewhere, unless this node replaces the only SQL node.
	if source.NodeID != v.Self.ID || len(v.Topology.OfRole(product.RoleSQL)) > 1 {
		if objects, notes, err = s.disableEvents(ctx, db, v, objects, notes); err != nil {
			return err
		}
	}
	skipped, err := sqlobjects.Create(ctx, db, objects)
	if err != nil {
		return err
	}
	if len(skipped) > 0 {
		notes = append(notes, "not everything was copied to this SQL node: "+local.FirstFew(skipped)+"; create what it needs")
	}
	own, err := sqlobjects.Read(ctx, db)
	if err != nil {
		return err
	}
	return s.finishCopy(own.LacksStoredGrants(objects), notes...)
}

// disableEvents returns objects with all events disabled. It adds the events of the node that this
// one replaces, which may exist nowhere else, and a note on those that were running there.
func (s *Copier) disableEvents(
	ctx context.Context, db *sql.DB, v local.Snapshot, objects sqlobjects.Set, notes []string,
) (sqlobjects.Set, []string, error) {
	previous, err := sqlobjects.Fetch(ctx, db, v.Self.ID)
	if err != nil && !errors.Is(err, sql.ErrNoRows) {
		return nil, nil, err
	}
	previous, stopped, err := previous.WithEventsDisabled()
	if err != nil {
		return nil, nil, err
	}
	if len(stopped) > 0 {
		notes = append(notes, "events that ran on the SQL node that this one replaces are now disabled: "+
			local.FirstFew(stopped)+"; enable each on one SQL node")
	}
	objects, _, err = objects.WithEventsDisabled()
	for _, o := range previous {
		if o.Kind == sqlobjects.Event && !slices.ContainsFunc(objects, func(other sqlobjects.Object) bool {
			return other.String() == o.String()
		}) {
			objects = append(objects, o)
		}
	}
	return objects, notes, err
}

// finishCopy lets the node serve. Only a restart opens its port, and makes NDB grant the stored
// users their privileges on the copied objects, if they lack them.
func (s *Copier) finishCopy(lacksGrants bool, notes ...string) error {
	if len(notes) > 0 {
		if err := s.WriteRecord(CopyNotesFile, notes); err != nil {
			return err
		}
	}
	s.Publisher.awaitUntil = time.Time{}
	if lacksGrants || s.CanHide() {
		return s.WriteFile(NewNodeFile, []byte(awaitsRestart))
	}
	return workdir.RemoveIfExists(s.Path(NewNodeFile))
}

func (s *Copier) Warnings() []string { return s.Notes(CopyNotesFile) }
