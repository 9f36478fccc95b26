package sqlmodel

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
)

// Change is SQL that takes effect atomically, and the cluster's content afterwards.
type Change struct {
	Database, SQL string
	Content       Content
}

// Limits that keep a cluster small.
const maxObjects, maxDatabases = 30, 2

// Generator draws changes. It never uses a name twice.
type Generator struct{ lastID int }

// Any returns a random change of c.
func (g *Generator) Any(c Content, rng *rand.Rand) Change {
	for {
		if change, ok := g.try(c, rng, edits[rng.IntN(len(edits))]); ok {
			return change
		}
	}
}

// CreateDatabase returns false if c has too many databases.
func (g *Generator) CreateDatabase(c Content, rng *rand.Rand) (Change, bool) {
	return g.try(c, rng, (*draft).createDatabase)
}

// DropDatabase returns false if c has no database that can be dropped.
func (g *Generator) DropDatabase(c Content, rng *rand.Rand) (Change, bool) {
	return g.try(c, rng, func(d *draft) { d.dropOne(is(database)) })
}

func (g *Generator) try(c Content, rng *rand.Rand, edit func(*draft)) (Change, bool) {
	d := draft{Generator: g, Rand: rng, c: Content{}}
	maps.Copy(d.c, c)
	edit(&d)
	return Change{d.database, strings.Join(d.statements, "; "), d.c}, len(d.statements) > 0
}

// edits are the possible changes; repeats are likelier. An inapplicable edit adds no statement.
var edits = []func(*draft){
	(*draft).write, (*draft).write, (*draft).write, (*draft).write, (*draft).writeLong, (*draft).rollBack,
	(*draft).createTable, (*draft).createTable, (*draft).truncate, (*draft).rewrite, (*draft).reorganize,
	(*draft).toggleColumn, (*draft).toggleLogging, (*draft).createPartitioned, (*draft).togglePartition,
	(*draft).createIndex, (*draft).createView, (*draft).refreshView,
	(*draft).createDatabase, (*draft).createOther, (*draft).alterOther,
	(*draft).rename, (*draft).rename, (*draft).drop, (*draft).drop,
}

// draft is a change that is being made. Its statements form one transaction.
type draft struct {
	*Generator
	*rand.Rand
	c          Content
	database   string
	statements []string
}

// run adds a statement in the database of o.
func (d *draft) run(o object, format string, args ...any) {
	d.database, d.statements = d.c.databaseOf(o), append(d.statements, fmt.Sprintf(format, args...))
}

func (d *draft) oneOf(texts ...string) string { return texts[d.IntN(len(texts))] }

// pick returns a random object that matches, or the ID 0.
func (d *draft) pick(matches func(object) bool) (int, object) {
	ids := d.c.find(matches)
	if len(ids) == 0 {
		return 0, object{}
	}
	id := ids[d.IntN(len(ids))]
	return id, d.c[id]
}

func is(k kind) func(object) bool { return func(o object) bool { return o.kind == k } }

func anything(object) bool { return true }

func (d *draft) newName(k kind) string {
	d.lastID++
	return fmt.Sprintf("%s_%d", strings.Fields(string(k))[0], d.lastID)
}

// add names o and adds it, unless the cluster is full.
func (d *draft) add(o *object) bool {
	if len(d.c) >= maxObjects {
		return false
	}
	o.name = d.newName(o.kind)
	d.c[d.lastID] = *o
	return true
}

// anyDatabase returns the ID of a random database, or 0 for the main one.
func (d *draft) anyDatabase() int {
	ids := append(d.c.find(is(database)), 0)
	return ids[d.IntN(len(ids))]
}

func (d *draft) createDatabase() {
	source, template := d.pick(is(database))
	o := object{kind: database}
	if len(d.c.find(is(database))) >= maxDatabases || !d.add(&o) {
		return
	}
	if source == 0 || d.IntN(2) == 0 {
		// Use template0: WAL replay of file_copy is reliable only if the template never changes.
		d.run(o, "create database %s template template0 strategy %s", o.name, d.oneOf("wal_log", "file_copy"))
		return
	}
	d.run(o, "create database %s template %s", o.name, template.name)
	copies := map[int]int{source: d.lastID}
	originals := d.c.dependents(source)
	for _, id := range originals {
		d.lastID++
		copies[id] = d.lastID
	}
	for _, id := range originals {
		o := d.c[id]
		o.in, o.on = copies[o.in], copies[o.on]
		d.c[copies[id]] = o
	}
}

func (d *draft) createOther() {
	kinds := []kind{role, schema, function, enum, sequence}
	o := object{kind: kinds[d.IntN(len(kinds))], value: 1}
	if o.kind != role {
		o.in = d.anyDatabase()
	}
	if d.add(&o) {
		d.run(o, "create %s %s %s", o.kind, o.name, map[kind]string{
			role: "connection limit 1", function: "() " + functionBody + "'select 1'", enum: "as enum ('1')",
		}[o.kind])
	}
}

const functionBody = "returns int language sql as "

// alterations set an object's value. A sequence is only restarted, because nextval is not undone
// with its transaction.
var alterations = map[kind]string{
	role:     "alter role %s connection limit %d",
	function: "create or replace function %s() " + functionBody + "'select %d'",
	enum:     "alter type %s add value '%d'",
	sequence: "alter sequence %s restart %d",
}

func (d *draft) alterOther() {
	if id, o := d.pick(func(o object) bool { return alterations[o.kind] != "" }); id != 0 {
		o.value++
		d.c[id] = o
		d.run(o, alterations[o.kind], o.name, o.value)
	}
}

func (d *draft) rename() {
	if id, o := d.pick(anything); id != 0 {
		name := d.newName(o.kind)
		d.run(o, "alter %s %s rename to %s", o.kind, o.name, name)
		o.name = name
		d.c[id] = o
	}
}

func (d *draft) drop() { d.dropOne(anything) }

func (d *draft) dropOne(matches func(object) bool) {
	id, o := d.pick(matches)
	switch {
	case id == 0:
		return
	case o.kind == table:
		d.run(o, "drop table %s cascade", o.name)
	case o.kind == index:
		d.run(o, "drop index %s%s", d.oneOf("", "concurrently "), o.name)
	default:
		d.run(o, "drop %s %s", o.kind, o.name)
	}
	d.c.drop(id)
}
