package sqlmodel

import (
	"maps"
	"slices"
)

// This file has the edits of tables, and of the objects that depend on them.

func holdsRows(o object) bool { return o.kind == table && !o.partitioned }

func holdsLoggedRows(o object) bool { return holdsRows(o) && !o.unlogged }

// has reports whether an object of one of the kinds depends on a table.
func (d *draft) has(id int, kinds ...kind) bool {
	return slices.ContainsFunc(d.c.dependents(id), func(id int) bool { return slices.Contains(kinds, d.c[id].kind) })
}

// fill inserts or updates a few rows of a table.
func (d *draft) fill(id int) {
	o, rows := d.c[id], map[int]int{}
	for range 1 + d.IntN(3) {
		rows[o.firstKey+d.IntN(keysPerTable)] = d.IntN(1_000_000)
	}
	d.run(o, "insert into %s (k, v) values %s on conflict (k) do update set v = excluded.v",
		o.name, formatRows(rows, "(%d, %d)", ", "))
	if !o.unlogged {
		o.rows = merged(o.rows, rows)
		d.c[id] = o
	}
}

func merged(all ...map[int]int) map[int]int {
	rows := map[int]int{}
	for _, more := range all {
		maps.Copy(rows, more)
	}
	return rows
}

func (d *draft) write() {
	id, o := d.pick(holdsRows)
	if id == 0 {
		return
	}
	remainder := d.IntN(4)
	d.run(o, "delete from %s where k %% 4 = %d", o.name, remainder)
	o.rows = merged(o.rows)
	maps.DeleteFunc(o.rows, func(k, _ int) bool { return k%4 == remainder })
	d.c[id] = o
	d.fill(id)
}

// writeLong makes a transaction that spans WAL segments of 1 MB.
func (d *draft) writeLong() {
	if id, o := d.pick(holdsRows); id != 0 {
		d.fill(id)
		d.run(o, "select pg_logical_emit_message(true, 'padding', repeat('x', %d))", d.IntN(2<<20))
		d.fill(id)
	}
}

func (d *draft) rollBack() {
	if id, o := d.pick(is(table)); id != 0 {
		d.run(o, "begin; %s; rollback", d.oneOf("truncate "+o.name, "drop table "+o.name+" cascade", "delete from "+o.name))
	}
}

func (d *draft) createTable() {
	o := object{kind: table, in: d.anyDatabase(), columns: usualColumns, firstKey: keysPerTable * d.IntN(10),
		unlogged: d.IntN(5) == 0}
	if d.add(&o) {
		d.run(o, "create %stable %s (%s, primary key (k))", map[bool]string{true: "unlogged "}[o.unlogged], o.name, o.columns)
		d.fill(d.lastID)
	}
}

func (d *draft) truncate() {
	if id, o := d.pick(holdsRows); id != 0 {
		d.run(o, "truncate %s", o.name)
		o.rows = nil
		d.c[id] = o
	}
}

// rewrite changes every row with ALTER TABLE.
func (d *draft) rewrite() {
	id, o := d.pick(func(o object) bool { return holdsRows(o) && o.on == 0 })
	if id == 0 || d.has(id, view, matview) {
		return
	}
	d.run(o, "alter table %s alter v type integer using v + 1", o.name)
	o.rows = merged(o.rows)
	for k := range o.rows {
		o.rows[k]++
	}
	d.c[id] = o
}

// reorganize gives a table or its indexes new files with the same rows.
func (d *draft) reorganize() {
	if id, o := d.pick(holdsRows); id != 0 {
		d.run(o, "%s %s", d.oneOf("vacuum full", "vacuum freeze", "reindex table", "reindex table concurrently"), o.name)
	}
}

func (d *draft) toggleColumn() {
	id, o := d.pick(func(o object) bool { return holdsRows(o) && o.on == 0 })
	switch {
	case id == 0:
		return
	case o.columns == usualColumns: // a volatile default rewrites the table
		d.run(o, "alter table %s add extra text default %s", o.name, d.oneOf("'x'", "random()::text"))
		o.columns += ", extra text"
	default:
		d.run(o, "alter table %s drop extra", o.name)
		o.columns = usualColumns
	}
	d.c[id] = o
}

func (d *draft) toggleLogging() {
	id, o := d.pick(func(o object) bool { return holdsRows(o) && o.on == 0 })
	if id == 0 || d.has(id, view, matview) {
		return
	}
	o.unlogged, o.rows = !o.unlogged, nil
	if d.c[id] = o; o.unlogged {
		d.run(o, "alter table %s set unlogged", o.name)
		return
	}
	d.run(o, "delete from %s", o.name) // any failover may have emptied it
	d.fill(id)
	d.run(o, "alter table %s set logged", o.name)
}

func (d *draft) createPartitioned() {
	o := object{kind: table, in: d.anyDatabase(), columns: usualColumns, partitioned: true}
	if len(d.c.find(func(other object) bool { return other.partitioned && other.in == o.in })) == 0 && d.add(&o) {
		d.run(o, "create table %s (%s) partition by range (k)", o.name, o.columns)
	}
}

func (d *draft) togglePartition() {
	parentID, parent := d.pick(func(o object) bool { return o.partitioned })
	id, o := d.pick(func(o object) bool { return holdsLoggedRows(o) && o.in == parent.in && o.columns == usualColumns })
	switch {
	case parentID == 0 || id == 0:
		return
	case o.on != 0:
		d.run(o, "alter table %s detach partition %s", parent.name, o.name)
		o.on = 0
	case len(d.c.find(func(other object) bool { return other.on == parentID && other.firstKey == o.firstKey })) == 0:
		d.run(o, "alter table %s attach partition %s for values from (%d) to (%d)",
			parent.name, o.name, o.firstKey, o.firstKey+keysPerTable)
		o.on = parentID
	}
	d.c[id] = o
}

func (d *draft) createIndex() {
	id, t := d.pick(holdsRows)
	if o := (object{kind: index, in: t.in, on: id}); id != 0 && !d.has(id, index) && d.add(&o) {
		d.run(o, "create index %s%s on %s using %s (v)", d.oneOf("", "concurrently "), o.name, t.name, d.oneOf("btree", "brin"))
	}
}

func (d *draft) createView() {
	id, t := d.pick(holdsLoggedRows)
	o := object{kind: view, in: t.in, on: id}
	if d.IntN(2) == 0 {
		o.kind, o.rows = matview, t.rows
	}
	if id != 0 && d.add(&o) {
		d.run(o, "create %s %s as select k, v from %s", o.kind, o.name, t.name)
	}
}

func (d *draft) refreshView() {
	if id, o := d.pick(is(matview)); id != 0 {
		d.run(o, "refresh materialized view %s", o.name)
		o.rows = d.c[o.on].rows
		d.c[id] = o
	}
}
