package sqlobjects

import (
	"context"
	"database/sql"
	"fmt"
	"slices"

	"ferryman/dbhooks/ndb/internal/sqlrow"
)

const systemSchemas = "('information_schema', 'ndbinfo', 'performance_schema', 'sys')"

// listings find the objects that belong to a schema, except for triggers.
var listings = []struct {
	kind  Kind
	query string
}{
	{Function, listRoutines("FUNCTION")},
	{Procedure, listRoutines("PROCEDURE")},
	{View, "SELECT table_schema AS db, table_name AS name FROM information_schema.views " +
		"WHERE table_schema NOT IN " + systemSchemas + " ORDER BY 1, 2"},
	{Event, "SELECT event_schema AS db, event_name AS name FROM information_schema.events ORDER BY 1, 2"},
}

func listRoutines(kind string) string {
	return "SELECT routine_schema AS db, routine_name AS name FROM information_schema.routines " +
		"WHERE routine_type = '" + kind + "' AND routine_schema NOT IN " + systemSchemas + " ORDER BY 1, 2"
}

const listAccounts = `
SELECT user, host, CONCAT(user, '@', host) IN ('root@localhost', CURRENT_USER()) AS administrative,
	EXISTS (SELECT 1 FROM mysql.global_grants g
		WHERE g.user = u.user AND g.host = u.host AND g.priv = 'NDB_STORED_USER') AS is_stored
FROM mysql.user u WHERE user NOT IN ('mysql.infoschema', 'mysql.session', 'mysql.sys') ORDER BY 1, 2`

// Read returns the objects of a server.
func Read(ctx context.Context, db *sql.DB) (all Set, err error) {
	triggers, err := ReadTriggers(ctx, db, nil)
	if err != nil {
		return nil, err
	}
	err = withSession(ctx, db, func(conn *sql.Conn) error {
		objects, err := readSchemaObjects(ctx, conn)
		if err != nil {
			return err
		}
		objects = append(objects, triggers.Set...)
		databases, err := readDatabases(ctx, conn)
		if err != nil {
			return err
		}
		accounts, err := readAccounts(ctx, conn)
		all = slices.Concat(databases, accounts, objects)
		return err
	})
	return all, err
}

func readSchemaObjects(ctx context.Context, conn *sql.Conn) (all Set, err error) {
	for _, listing := range listings {
		rows, err := sqlrow.Query(ctx, conn, listing.query)
		if err != nil {
			return nil, fmt.Errorf("cannot list the %ss: %w", listing.kind, err)
		}
		for _, r := range rows {
			o := Object{Kind: listing.kind, Schema: r["db"], Name: QuoteName(r["db"]) + "." + QuoteName(r["name"])}
			if err := o.readDefinition(ctx, conn); err != nil {
				return nil, err
			}
			all = append(all, o)
		}
	}
	return all, nil
}

// readDatabases returns all databases. NDB does not distribute one that is older than the cluster,
// and its backups have neither empty databases nor the defaults of the others.
func readDatabases(ctx context.Context, conn *sql.Conn) (all Set, err error) {
	rows, err := sqlrow.Query(ctx, conn, "SELECT schema_name AS name FROM information_schema.schemata WHERE schema_name NOT IN "+
		systemSchemas+" AND schema_name NOT IN ('mysql', '"+RestoredDatabase+"') ORDER BY 1")
	if err != nil {
		return nil, fmt.Errorf("cannot list the databases: %w", err)
	}
	for _, r := range rows {
		o := Object{Kind: Database, Name: QuoteName(r["name"])}
		if err := o.readDefinition(ctx, conn); err != nil {
			return nil, err
		}
		all = append(all, o)
	}
	return all, nil
}

func readAccounts(ctx context.Context, conn *sql.Conn) (all Set, err error) {
	rows, err := sqlrow.Query(ctx, conn, listAccounts)
	if err != nil {
		return nil, fmt.Errorf("cannot list the accounts: %w", err)
	}
	for _, r := range rows {
		o := Object{
			Kind: Account, Name: QuoteName(r["user"]) + "@" + QuoteName(r["host"]),
			Stored: r["is_stored"] == "1", Administrative: r["administrative"] == "1",
		}
		if err := o.readDefinition(ctx, conn); err != nil {
			return nil, err
		}
		grants, err := sqlrow.Query(ctx, conn, "SHOW GRANTS FOR "+o.Name)
		if err != nil {
			return nil, fmt.Errorf("cannot read the privileges of %s: %w", o, err)
		}
		for _, grant := range grants {
			o.Grants = append(o.Grants, withPrefix(grant, "grants for "))
		}
		all = append(all, o)
	}
	return all, nil
}

// sessionVariables are the columns of SHOW CREATE that have the name of a variable.
var sessionVariables = []string{"sql_mode", "time_zone", "character_set_client", "collation_connection"}

func (o *Object) readDefinition(ctx context.Context, conn *sql.Conn) error {
	statement, column := "SHOW CREATE "+o.String(), "create "+string(o.Kind)
	switch o.Kind {
	case Database:
		statement = "SHOW CREATE DATABASE IF NOT EXISTS " + o.Name
	case Trigger:
		column = "sql original statement"
	}
	rows, err := sqlrow.Query(ctx, conn, statement)
	if err != nil {
		return fmt.Errorf("cannot read the definition of %s: %w", o, err)
	}
	if len(rows) != 1 || withPrefix(rows[0], column) == "" {
		return fmt.Errorf("the server does not show the definition of %s; grant all privileges to the agent's account", o)
	}
	o.Create, o.Session = []byte(withPrefix(rows[0], column)), map[string]string{}
	for _, name := range sessionVariables {
		if value, ok := rows[0][name]; ok {
			o.Session[name] = value
		}
	}
	return nil
}
