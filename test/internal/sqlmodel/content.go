// Package sqlmodel draws random changes to a PostgreSQL cluster, and predicts what the cluster
// contains after each. Its predictions never depend on what a server answers.
package sqlmodel

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// kind is the keyword by which CREATE, ALTER and DROP know an object.
type kind string

const (
	database kind = "database"
	role     kind = "role"
	schema   kind = "schema"
	function kind = "function"
	enum     kind = "type"
	sequence kind = "sequence"
	table    kind = "table"
	index    kind = "index"
	view     kind = "view"
	matview  kind = "materialized view"
)

const (
	mainDatabase = "postgres"
	usualColumns = "k integer, v integer"
	// keysPerTable is the width of a table's range of keys, so that it can become a partition.
	keysPerTable = 10
)

type object struct {
	kind kind
	name string
	in   int // the ID of its database; 0 for mainDatabase, and for databases and roles
	on   int // the ID of the table with which it is dropped, or 0

	partitioned, unlogged bool
	columns               string
	firstKey              int
	rows                  map[int]int // never modified; nil if the rows are unlogged
	value                 int         // of a role, function, type or sequence
}

// Content is what a cluster contains, by the IDs of the objects. It may be nil.
type Content map[int]object

func (c Content) databaseOf(o object) string {
	if o.in == 0 {
		return mainDatabase
	}
	return c[o.in].name
}

// find returns the sorted IDs of the objects that match.
func (c Content) find(matches func(object) bool) []int {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c)), func(id int) bool { return !matches(c[id]) })
}

// dependents returns the IDs of the objects that are dropped with the given one.
func (c Content) dependents(id int) []int {
	return c.find(func(o object) bool { return o.on == id || o.in == id })
}

func (c Content) drop(id int) {
	for _, dependent := range c.dependents(id) {
		c.drop(dependent)
	}
	delete(c, id)
}

// rowsOf returns what a query of a relation returns.
func (c Content) rowsOf(id int) map[int]int {
	switch o := c[id]; {
	case o.kind == index, o.kind == view:
		return c.rowsOf(o.on)
	case !o.partitioned:
		return o.rows
	}
	all := map[int]int{}
	for _, partition := range c.dependents(id) {
		maps.Copy(all, c[partition].rows)
	}
	return all
}

// Facts describes each object in one line, as [Read] does.
func (c Content) Facts() (facts []string) {
	for id, o := range c {
		f := fact{database: c.databaseOf(o), kind: o.kind, name: o.name, on: c[o.on].name,
			columns: o.columns, unlogged: o.unlogged}
		switch o.kind {
		case role, function, enum, sequence:
			f.value = fmt.Sprint(o.value)
		case table, index, view, matview:
			f.value = formatRows(c.rowsOf(id), "%d=%d", " ")
		}
		facts = append(facts, f.String())
	}
	slices.Sort(facts)
	return facts
}

func formatRows(rows map[int]int, format, separator string) string {
	var all []string
	for _, k := range slices.Sorted(maps.Keys(rows)) {
		all = append(all, fmt.Sprintf(format, k, rows[k]))
	}
	return strings.Join(all, separator)
}

// fact is what is compared of one object.
type fact struct {
	database          string
	kind              kind
	name, on, columns string
	unlogged          bool
	value             string
}

func (f fact) String() string {
	text := fmt.Sprintf("%s: %s %s", f.database, f.kind, f.name)
	if f.on != "" {
		text += " on " + f.on
	}
	if f.columns != "" {
		text += " (" + f.columns + ")"
	}
	if f.unlogged {
		text += " unlogged"
	}
	return text + " [" + f.value + "]"
}
