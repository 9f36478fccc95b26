package sqlmodel

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Querier runs statements in a database, and returns the rows of all of them.
type Querier func(database, sql string) ([][]string, error)

// The queries for objects return the kind, name, table, columns, persistence and value of each.
const (
	globalObjects = `select 'database', datname, '', '', '', '' from pg_database
	where datname not in ('postgres', 'template0', 'template1');
select 'role', rolname, '', '', '', rolconnlimit from pg_roles where rolname ~ '^role_';`

	// Invalid indexes are omitted, so that CREATE and DROP INDEX CONCURRENTLY appear atomic.
	localObjects = `select 'schema', nspname, '', '', '', '' from pg_namespace where nspname ~ '^schema_';
select 'function', proname, '', '', '', substr(prosrc, length('select ') + 1) from pg_proc
	where pronamespace = 'public'::regnamespace;
select 'type', typname, '', '', '', count(*) from pg_type t join pg_enum on enumtypid = t.oid group by typname;
select case relkind when 'i' then 'index' when 'S' then 'sequence' when 'v' then 'view'
		when 'm' then 'materialized view' else 'table' end, relname,
	coalesce((select inhparent from pg_inherits where inhrelid = c.oid), indrelid,
		(select max(refobjid) from pg_rewrite r join pg_depend on objid = r.oid and classid = r.tableoid
			where ev_class = c.oid and refobjid <> c.oid))::regclass,
	(select string_agg(attname || ' ' || atttypid::regtype, ', ' order by attnum) from pg_attribute
		where attrelid = c.oid and attnum > 0 and not attisdropped and relkind in ('r', 'p')),
	relpersistence, ''
from pg_class c left join pg_index on indexrelid = c.oid
where relnamespace = 'public'::regnamespace and coalesce(indisvalid and not indisprimary, true)`

	selectRows = `select string_agg(k || '=' || v, ' ' order by k) from `
)

// Read describes what a server contains, as [Content.Facts] does. It reads unlogged tables only in
// a cluster that has just been restored, where they must be empty.
func Read(query Querier, restored bool) ([]string, error) {
	all, err := readDatabase(query, mainDatabase, globalObjects+localObjects, restored)
	if err != nil {
		return nil, err
	}
	for _, f := range slices.Clone(all) {
		if f.kind == database {
			more, err := readDatabase(query, f.name, localObjects, restored)
			if err != nil {
				return nil, err
			}
			all = append(all, more...)
		}
	}
	var facts []string
	for _, f := range all {
		facts = append(facts, f.String())
	}
	slices.Sort(facts)
	return facts, nil
}

func readDatabase(query Querier, name, objects string, restored bool) ([]fact, error) {
	rows, err := query(name, objects)
	if err != nil {
		return nil, fmt.Errorf("cannot list the objects of database %s: %w", name, err)
	}
	facts := make([]fact, len(rows))
	var reads []string
	var values []*string // of each read
	for i, row := range rows {
		f, unlogged := fact{database: name, kind: kind(row[0]), name: row[1], on: row[2], columns: row[3],
			value: row[5]}, row[4] == "u"
		f.unlogged = unlogged && f.kind == table
		facts[i] = f
		if read := f.valueQuery(); read != "" && (restored || !unlogged) {
			reads, values = append(reads, read), append(values, &facts[i].value)
		}
	}
	if len(reads) == 0 {
		return facts, nil
	}
	if rows, err = query(name, strings.Join(reads, ";")); err != nil || len(rows) != len(reads) {
		return nil, fmt.Errorf("cannot read the relations of database %s: %w", name,
			cmp.Or(err, fmt.Errorf("got %d results for %d queries", len(rows), len(reads))))
	}
	for i, row := range rows {
		*values[i] = row[0]
	}
	return facts, nil
}

// valueQuery returns statements that yield f's value in one row, or "" if the catalog has it.
func (f fact) valueQuery() string {
	switch f.kind {
	case sequence:
		return "select last_value from " + f.name
	case table, view, matview:
		return selectRows + f.name
	case index: // the only one on that column
		return "set enable_seqscan = off; " + selectRows + f.on + " where v >= 0; reset enable_seqscan"
	}
	return ""
}
