package sqlobjects

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"ferryman/dbhooks/ndb/internal/sqlrow"
)

// An SQL node learns of another's ALTER TABLE or TRUNCATE by deleting its definition of the table
// and installing the one that NDB stores (Ndb_dd_client::install_table). Triggers are part of the
// former but not of the latter, so only the node that ran the statement keeps them.

// Name is the name of a table.
type Name struct {
	Schema string `json:"schema"`
	Table  string `json:"name"`
}

func (n Name) String() string { return QuoteName(n.Schema) + "." + QuoteName(n.Table) }

// Table is one version of an NDB table. ID and Version are zero if they are unknown.
type Table struct {
	Name
	ID      int `json:"id,omitempty"`
	Version int `json:"version,omitempty"`
}

// IsSameAs reports whether only in-place changes lie between two versions. A copying ALTER TABLE
// and TRUNCATE create another table, just as DROP TABLE and CREATE TABLE do.
func (t Table) IsSameAs(other Table) bool {
	const incarnation = 1<<24 - 1 // the higher bits count the in-place changes
	return t.ID != 0 && t.ID == other.ID && t.Version&incarnation == other.Version&incarnation
}

// Triggers is the state of a server's triggers on NDB tables.
type Triggers struct {
	Set
	// Tables has those of the triggers' and the known triggers' tables that exist.
	Tables map[Name]Table
	// Drops counts the DROP TRIGGER statements since the server's start, even those that found no
	// trigger. Unless Dropping is set, Set shows the effects of exactly these statements.
	Drops    int
	Dropping bool
}

// ReadTriggers returns a server's triggers. It reads no definition that is among known, and so is
// cheap enough to be called every few seconds.
func ReadTriggers(ctx context.Context, db *sql.DB, known Set) (t Triggers, err error) {
	if len(known) == 0 {
		if t.Set, err = listTriggers(ctx, db); err != nil || len(t.Set) == 0 {
			return t, err
		}
	}
	before, running, err := countDrops(ctx, db)
	if err != nil {
		return t, err
	}
	// The versions are read first, so that a trigger is never paired with the successor of a table
	// that has been dropped: CREATE TABLE begins only after all SQL nodes have applied the DROP.
	versions, err := readVersions(ctx, db)
	if err != nil {
		return t, err
	}
	if t.Set, err = listTriggers(ctx, db); err != nil {
		return t, err
	}
	if t.Drops, _, err = countDrops(ctx, db); err != nil {
		return t, err
	}
	t.Dropping = running || t.Drops != before
	if t.Tables, err = findTables(ctx, db, slices.Concat(t.Set, known), versions); err != nil {
		return t, err
	}
	for i, o := range t.Set {
		t.Set[i].Table.ID, t.Set[i].Table.Version = t.Tables[o.Table.Name].ID, t.Tables[o.Table.Name].Version
	}
	return t, t.readDefinitions(ctx, db, known.byName())
}

// listTriggers leaves out the triggers of local tables, which are not copied either.
func listTriggers(ctx context.Context, db *sql.DB) (all Set, err error) {
	rows, err := sqlrow.Query(ctx, db, "SELECT trigger_schema AS db, trigger_name AS name, table_name, "+
		"action_order AS position, created FROM information_schema.triggers JOIN information_schema.tables "+
		"ON table_schema = event_object_schema AND table_name = event_object_table "+
		"WHERE engine = 'ndbcluster' ORDER BY 4, 1, 2")
	if err != nil {
		return nil, fmt.Errorf("cannot list the triggers: %w", err)
	}
	for _, r := range rows {
		all = append(all, Object{
			Kind: Trigger, Schema: r["db"], Name: QuoteName(r["db"]) + "." + QuoteName(r["name"]),
			Position: r.Number("position"), Created: r["created"], Table: Table{Name: Name{r["db"], r["table_name"]}},
		})
	}
	return all, nil
}

var dropsTrigger = regexp.MustCompile(`(?i)(^|[^a-z_])DROP[^a-z_]+TRIGGER`)

// countDrops also reports whether a DROP TRIGGER may be running: it is counted when it begins.
func countDrops(ctx context.Context, db *sql.DB) (drops int, running bool, err error) {
	err = db.QueryRowContext(ctx, "SHOW GLOBAL STATUS LIKE 'Com_drop_trigger'").Scan(new(string), &drops)
	var dropping *sqlrow.Session
	if err == nil {
		dropping, err = sqlrow.FindStatement(ctx, db, func(s sqlrow.Session) bool { return dropsTrigger.MatchString(s.Statement) })
	}
	if err != nil {
		err = fmt.Errorf("cannot count the DROP TRIGGER statements: %w", err)
	}
	return drops, dropping != nil, err
}

// readVersions returns NDB's tables by their internal names, which ndbinfo mislabels as latin1.
func readVersions(ctx context.Context, db *sql.DB) (map[string]Table, error) {
	const userTable = "2"
	rows, err := sqlrow.Query(ctx, db, "SELECT CAST(fq_name AS BINARY) AS name, id, version "+
		"FROM ndbinfo.dict_obj_info WHERE type = "+userTable)
	if err != nil {
		return nil, fmt.Errorf("cannot read the versions of NDB's tables: %w", err)
	}
	versions := map[string]Table{}
	for _, r := range rows {
		versions[r["name"]] = Table{ID: r.Number("id"), Version: r.Number("version")}
	}
	return versions, nil
}

func findTables(ctx context.Context, db *sql.DB, triggers Set, versions map[string]Table) (map[Name]Table, error) {
	tables := map[Name]Table{}
	for _, o := range triggers {
		name := o.Table.Name
		table, exists := versions[name.Schema+"/def/"+name.Table]
		if !exists { // as for a moment during TRUNCATE and a copying ALTER TABLE
			var err error
			if exists, err = isKnown(ctx, db, name.Schema, name.Table); err != nil {
				return nil, err
			}
		}
		if table.Name = name; exists {
			tables[name] = table
		}
	}
	return tables, nil
}

func (t Triggers) readDefinitions(ctx context.Context, db *sql.DB, known map[string]Object) error {
	var unknown []*Object
	for i, o := range t.Set {
		if old := known[o.String()]; old.Created == o.Created && old.Table.Name == o.Table.Name {
			t.Set[i].Create, t.Set[i].Session = old.Create, old.Session
		} else {
			unknown = append(unknown, &t.Set[i])
		}
	}
	if len(unknown) == 0 {
		return nil
	}
	return withSession(ctx, db, func(conn *sql.Conn) error {
		for _, o := range unknown {
			if err := o.readDefinition(ctx, conn); err != nil {
				return err
			}
		}
		return nil
	})
}

// TriggersOn returns the triggers of a table, and those of its schema whose table is unknown.
func (s Set) TriggersOn(name Name) Set {
	return slices.DeleteFunc(slices.Clone(s), func(o Object) bool {
		return o.Kind != Trigger || o.Schema != name.Schema || o.Table.Table != name.Table && o.Table.Table != ""
	})
}

// Without returns the objects of s that have no namesake in other.
func (s Set) Without(other Set) Set {
	there := other.byName()
	return slices.DeleteFunc(slices.Clone(s), func(o Object) bool { return there[o.String()].Kind != "" })
}

// HasTrigger reports whether s has the same trigger as o, on the given version of its table.
func (s Set) HasTrigger(o Object, on Table) bool {
	return slices.ContainsFunc(s, func(other Object) bool {
		return other.String() == o.String() && bytes.Equal(other.Create, o.Create) && other.Table.IsSameAs(on)
	})
}

// Names returns the objects' names.
func (s Set) Names() (names []string) {
	for _, o := range s {
		names = append(names, o.Name)
	}
	return names
}

// ErrSchemaLocked means that another session has NDB's global schema lock.
var ErrSchemaLocked = errors.New("another schema change is running")

// IsSchemaLocked reports whether a session on any SQL node has that lock, which is a lock on a row
// of NDB's table SYSTAB_0.
func IsSchemaLocked(ctx context.Context, db *sql.DB) (locked bool, err error) {
	err = db.QueryRowContext(ctx, "SELECT EXISTS (SELECT 1 FROM ndbinfo.cluster_operations "+
		"WHERE tableid = 2 AND CAST(operation_type AS BINARY) = 'READ-EX')").Scan(&locked)
	return locked, err
}

// ErrDropped means that a user may have dropped a trigger in the meantime.
var ErrDropped = errors.New("a DROP TRIGGER has run")

// Restore creates the triggers of one table in their order, unless they exist. It fails if any
// DROP TRIGGER has begun since t was read.
func (t Triggers) Restore(ctx context.Context, db *sql.DB, triggers Set) error {
	if drops, _, err := countDrops(ctx, db); err != nil || drops != t.Drops {
		return cmp.Or(err, ErrDropped)
	}
	return withSession(ctx, db, func(conn *sql.Conn) error { return createTriggers(ctx, db, conn, triggers) })
}

// createTriggers does not wait for the schema lock. CREATE TRIGGER asks for it while it has locked
// the table, and mysqld does not detect the deadlock with an owner that needs the table.
//
// It goes on after a trigger that uses a column which the table no longer has.
func createTriggers(ctx context.Context, db *sql.DB, conn *sql.Conn, triggers Set) (rejected error) {
	if locked, _ := IsSchemaLocked(ctx, db); locked { // otherwise the statement finds out
		return ErrSchemaLocked
	}
	for _, o := range triggers {
		t := task{Object: o}
		create, err := begin(ctx, conn, func() error { return t.run(ctx, conn) })
		if err != nil {
			return err
		}
		stuck := create.cancelIfStuck(ctx, db, "Waiting for ndbcluster global schema lock")
		switch t.err = <-create.result; {
		case t.err == nil, sqlrow.ErrorNumber(t.err) == erTriggerExists:
		case stuck:
			return ErrSchemaLocked
		case sqlrow.ErrorNumber(t.err) == erBadField:
			rejected = cmp.Or(rejected, t.failure())
		default:
			return t.failure()
		}
	}
	return rejected
}
