package postgres_test

import (
	"testing"

	"ferryman/model"
)

// Situation: a backup is restored on a host whose libraries sort text differently. Editing the
// catalogs has the same effect: the order changes, and the recorded version is not the host's.
func TestManagedBackupIsRestoredWithOtherCollations(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	locale := c.primary.ask(`select attname from pg_attribute where attrelid = 'pg_collation'::regclass
		and attname in ('collcollate', 'colliculocale', 'colllocale') order by 1 desc limit 1`)
	changeOrder := func(to string) {
		c.primary.ask("update pg_collation set collversion = '1', " + locale + " = '" + to + "' where collname = 'moved'")
	}
	restore := func() string {
		c.backUp(c.primary, true)
		c.prepare()
		dir, err := c.restoreInto(model.RestoreTarget{})
		succeed(t, err)
		return dir
	}
	c.primary.ask(`create collation moved (provider = icu, locale = 'en');
		create table words (w text collate moved primary key, v text);
		create index on words (v); create index on words ((v::text collate moved < '5'));
		insert into words select n, n from generate_series(1, 2000) n`)
	changeOrder("en-u-kn") // digits sort as numbers
	c.primary.ask("create database other template template0 locale_provider icu icu_locale 'en'")
	c.primary.ask("update pg_database set datcollversion = '1' where datname = 'other'")
	const found = `select count(*) from generate_series(1, 2000) n where (select true from words where w = n::text)`
	if got := c.primary.ask("set enable_seqscan = off; " + found); got == "2000" {
		t.Fatal("the index finds all rows, so the test proves nothing")
	}
	const state = `select (` + found + `), (select datconnlimit from pg_database where datname = 'postgres'),
		'1' in (select collversion from pg_collation where collname = 'moved'
			union select datcollversion from pg_database where datname = 'other')`
	if got := c.askCopy(restore(), state); got != "2000|-1|f" {
		t.Errorf("rows found, connection limit and stale version: got %s, want 2000|-1|f", got)
	}

	// No rebuild can move rows to another partition.
	c.primary.ask(`create table parts (w text collate moved) partition by range (w);
		create table low partition of parts for values from (minvalue) to ('5');
		create table high partition of parts for values from ('5') to (maxvalue);
		insert into parts values ('10')`)
	changeOrder("en")
	if got := c.askCopy(restore(), "select datconnlimit from pg_database where datname = 'postgres'"); got != "0" {
		t.Errorf("connection limit with a misplaced row: got %s, want 0", got)
	}
}
