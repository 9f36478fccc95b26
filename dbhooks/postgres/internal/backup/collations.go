package backup

import (
	"cmp"
	"context"
	"fmt"

	"ferryman/dbhooks/postgres/internal/session"
)

// A backup can come from a host whose glibc or ICU sorts text differently. Its indexes would then
// miss rows and admit duplicates, so they are rebuilt before any client sees the copy. The example
// script collations does the same for a running cluster.

// staleCollations returns an SQL query for the collations of the current database whose recorded
// version is not this host's. It skips the unused ones, because each opens a locale.
func staleCollations(major int) string {
	byDefault := `datcollversion <> pg_database_collation_actual_version(d.oid)`
	if major < 15 { // only the collations that initdb has imported have a version
		byDefault = `datcollate !~* '^(C|POSIX)($|[.])' and exists (select from pg_collation l
			where case when l.collprovider = 'c' then l.collversion <> pg_collation_actual_version(l.oid) end)`
	}
	return `select c.oid from pg_collation c, pg_database d where datname = current_database() and case
		when collprovider = 'd' then ` + byDefault + `
		when c.oid < 12000 or c.oid in (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass)
			then collversion <> pg_collation_actual_version(c.oid) end`
}

// repairQuery takes staleCollations, and returns a collationRepair.
//
// An index can compare text even if none of its columns is text: in an expression or a predicate,
// inside a range or, in a B-tree (403), inside a row or jsonb. Collation 100 is the default.
const repairQuery = `with stale as materialized (%s) select json_build_object('stale', exists (table stale),
	'indexes', (select json_agg(indexrelid::regclass::text) from pg_index join pg_class on oid = indexrelid
		where relkind = 'i' and relpersistence <> 't' and exists (select from stale where oid = any (indcollation)
			or concat(indexprs, indpred) ~ (':inputcollid ' || oid || ' ')
			or exists (select from pg_attribute join pg_type on pg_type.oid = atttypid
				left join pg_range r on atttypid in (rngtypid, (to_json(r) ->> 'rngmultitypid')::oid)
				where attrelid = indexrelid and (rngcollation = stale.oid or relam = 403
					and (typtype = 'c' or typname in ('jsonb', '_jsonb') and stale.oid = 100))))),
	'partitions', (select json_object_agg(relid::text, pg_get_partition_constraintdef(relid))
		from pg_partitioned_table, pg_partition_tree(partrelid) join pg_class on oid = relid
		where partstrat = 'r' and partcollation::oid[] && array(table stale) and relkind = 'r'
			and relpersistence <> 't' and pg_get_partition_constraintdef(relid) is not null))`

// collationRepair is what depends on the stale collations of one database.
type collationRepair struct {
	Stale      bool
	Indexes    []string
	Partitions map[string]string // the constraint of each partition by a range of text
}

// repairSettings keep the user's event triggers from firing, and the locks of a prepared
// transaction from blocking the restore.
const repairSettings = `set session_replication_role = replica; set lock_timeout = '5s';
	set maintenance_work_mem = '256MB'; set constraint_exclusion = off`

// refreshCollations records this host's versions. refreshDatabase needs PostgreSQL 15.
const (
	refreshCollations = `select format('alter collation %s refresh version', oid::regcollation) from pg_collation
		where case when collprovider <> 'd' then collversion <> pg_collation_actual_version(oid) end`
	refreshDatabase = ` union all select format('alter database %I refresh collation version', datname) from pg_database
		where case when datname = current_database() then datcollversion <> pg_database_collation_actual_version(oid) end`
)

// closeDatabase admits only superusers. It saves the old limit where the script collations does.
const closeDatabase = `select format('alter database %I set ferryman.connection_limit = %s;
		alter database %1$I connection limit 0', datname, datconnlimit)
	from pg_database where datname = current_database() and datconnlimit <> 0`

// repairCollations makes the copy's databases fit this host's libraries. It closes a database in
// which that fails, because the restore may be the only way to the data.
func (c *RestoredCopy) repairCollations(ctx context.Context, s *scratchServer, client *session.Client) error {
	var databases []string
	err := client.Query(ctx, "select json_agg(datname) from pg_database where datallowconn and datconnlimit <> -2", &databases)
	for _, database := range databases {
		if err == nil {
			err = c.repairDatabase(ctx, s, database)
		}
	}
	return err
}

func (c *RestoredCopy) repairDatabase(ctx context.Context, s *scratchServer, database string) error {
	client, err := s.connect(ctx, database)
	if session.ServerError(err) != nil { // for example, this host lacks its locale
		c.Notef("cannot compare the collations of database %s with this host's: %v", database, err)
		return nil
	} else if err != nil {
		return err
	}
	defer client.Close()
	var todo collationRepair
	major := c.Plan.Database.Major()
	err = client.Query(ctx, repairSettings+"; "+fmt.Sprintf(repairQuery, staleCollations(major)), &todo)
	if err == nil && !todo.Stale {
		return nil
	}
	if err == nil {
		c.begin("is rebuilding the indexes of database "+database+" for this host's collations", 0)
		c.watch(s.Pid)
		err = todo.run(ctx, client, major)
	}
	switch {
	case err == nil && len(todo.Indexes) > 0:
		c.Notef("rebuilt %d indexes in database %s, because this host has another version of glibc or ICU",
			len(todo.Indexes), database)
	case err == nil:
	case client.Conn.IsClosed() || session.HasCode(err, session.DiskFull):
		return fmt.Errorf("cannot rebuild the indexes of database %s for this host's collations: %w", database, err)
	default:
		c.Notef("database %s admits only superusers, because this host has another version of glibc or ICU and queries "+
			"could miss rows: %v; correct that, and run `collations rebuild` (or `collations open` to accept the risk) "+
			"from /usr/share/doc/ferryman/examples/postgresql", database, err)
		return runEach(ctx, client, closeDatabase)
	}
	return nil
}

func (r collationRepair) run(ctx context.Context, client *session.Client, major int) error {
	// Functions in indexes may rely on the usual search path. They run as the table's owner.
	if err := client.Query(ctx, "set search_path = pg_catalog, public", nil); err != nil {
		return err
	}
	var failed error
	for _, index := range r.Indexes { // one failure must not leave the others to the operator
		if err := client.Query(ctx, "reindex index "+index, nil); err != nil && failed == nil {
			failed = fmt.Errorf("index %s: %w", index, err)
		}
	}
	if err := client.Query(ctx, "reset search_path", nil); failed != nil || err != nil {
		return cmp.Or(failed, err)
	}
	for partition, constraint := range r.Partitions {
		var misplaced bool
		err := client.Query(ctx, "select to_json(exists (select from only "+partition+" where not ("+constraint+")))", &misplaced)
		if err != nil {
			return fmt.Errorf("partition %s: %w", partition, err)
		} else if misplaced {
			return fmt.Errorf("partition %s has rows that now belong in another partition", partition)
		}
	}
	if major < 15 {
		return runEach(ctx, client, refreshCollations)
	}
	return runEach(ctx, client, refreshCollations+refreshDatabase)
}

// runEach runs the statements that a query returns.
func runEach(ctx context.Context, client *session.Client, query string) error {
	var statements []string
	err := client.Query(ctx, "select coalesce(json_agg(text), '[]') from ("+query+") statements (text)", &statements)
	for _, sql := range statements {
		if err == nil {
			err = client.Query(ctx, sql, nil)
		}
	}
	return err
}
