package sqlnode

import (
	"context"
	"database/sql"
	"fmt"

	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/model"
)

// spaceOfNodes lists, in bytes for each data node, what a table occupies with its indexes and
// blobs, and what is free. NDB reports a tablespace's free extents for an arbitrary node, so its
// use is estimated from the rows instead. It keeps a quarter of the undo log for restarts.
const spaceOfNodes = `
WITH parts AS (
	SELECT node_id, table_id, COALESCE(parent_fq_name, fq_name) AS owner, SUM(fixed_elem_count) AS row_count,
		SUM(fixed_elem_alloc_bytes + var_elem_alloc_bytes + hash_index_alloc_bytes) AS bytes
	FROM ndbinfo.memory_per_fragment GROUP BY 1, 2, 3
), sizes AS (
	SELECT p.node_id, p.bytes, t.tablespace, IF(t.tablespace, p.row_count * t.row_size, 0) AS disk,
		p.owner = (SELECT MIN(owner) FROM parts WHERE table_id = %d) AS own
	FROM parts p LEFT JOIN ndbinfo.dictionary_tables t USING (table_id)
), space AS (SELECT MAX(tablespace) AS id FROM sizes WHERE own)
SELECT r.node_id,
	(SELECT SUM(bytes) FROM sizes s WHERE s.node_id = r.node_id AND own) AS table_memory,
	(SELECT SUM(disk) FROM sizes s WHERE s.node_id = r.node_id AND own) AS table_disk,
	(GREATEST(r.max, r.used + r.spare) - r.used - r.spare) * 32768 AS free_memory,
	(SELECT GREATEST(0, SUM(total) * 3 DIV 4 - CAST(SUM(used) AS SIGNED)) FROM ndbinfo.logspaces l
		WHERE l.node_id = r.node_id AND CAST(log_type AS BINARY) = 'DD-UNDO') AS free_undo,
	(SELECT SUM(disk) FROM sizes s, space WHERE s.node_id = r.node_id AND tablespace = space.id) AS tablespace_used,
	(SELECT SUM(total_extents * extent_size) FROM ndbinfo.files, space WHERE parent = space.id) AS tablespace_size
FROM ndbinfo.resources r WHERE CAST(resource_name AS BINARY) = 'DATA_MEMORY' AND r.max > 0 ORDER BY 1`

// checkSpace postpones the reorganization of a table for which a data node has too little space.
func checkSpace(ctx context.Context, db *sql.DB, t Table) error {
	nodes, err := sqlrow.Query(ctx, db, fmt.Sprintf(spaceOfNodes, t.ID))
	if err != nil {
		return local.Blocked(fmt.Sprintf("cannot determine the space that table %s needs: %v", t.Name, err))
	}
	if why := lackOfSpace(nodes, t.fullyReplicated); why != "" {
		return local.Blocked(fmt.Sprintf("table %s cannot be reorganized yet: %s", t.Name, why))
	}
	return nil
}

// lackOfSpace examines the result of spaceOfNodes. It returns what is missing and the remedy, or
// "".
func lackOfSpace(nodes []ndbinfo.Row, fullyReplicated bool) string {
	size := sizeOfTable(nodes)
	if size.holders == 0 {
		return "no data node reports the table's size"
	}
	sharers, moving := len(nodes), len(nodes)-size.holders
	if fullyReplicated {
		sharers, moving = size.holders, size.holders
	}
	for _, n := range nodes {
		// A moved row is written to its old node's undo log twice: when copied and when deleted.
		// Double that for the applications, whose updates fail while the undo log is full.
		if undo := 4 * n.Number("table_disk") * moving / sharers; undo > 0 && undo > n.Number("free_undo") {
			return describeLack(n, "undo log", undo, n.Number("free_undo"), "run ALTER LOGFILE GROUP ... ADD UNDOFILE")
		}
		if why := size.lackOfShare(n, sharers); n.Number("table_memory") < 0 && why != "" {
			return why
		}
	}
	return ""
}

// lackOfSpaceForCopy is lackOfSpace for a second copy of a table that spans all node groups.
func lackOfSpaceForCopy(nodes []ndbinfo.Row) string {
	size := sizeOfTable(nodes)
	if size.holders == 0 {
		return "no data node reports the table's size"
	}
	for _, n := range nodes {
		if why := size.lackOfShare(n, size.holders); why != "" {
			return why
		}
	}
	return ""
}

// tableSize is a table's size on all data nodes together, and the size of its tablespace on each.
type tableSize struct{ holders, memory, disk, capacity int }

func sizeOfTable(nodes []ndbinfo.Row) (s tableSize) {
	for _, n := range nodes {
		if n.Number("table_memory") >= 0 {
			s.holders, s.memory, s.disk = s.holders+1, s.memory+n.Number("table_memory"), s.disk+n.Number("table_disk")
		}
		// The estimated use can exceed the size. Whatever one node holds must fit on all nodes.
		s.capacity = max(s.capacity, n.Number("tablespace_size"), n.Number("tablespace_used"))
	}
	return s
}

// lackOfShare returns what data node n lacks to receive one of so many equal shares, or "".
func (s tableSize) lackOfShare(n ndbinfo.Row, shares int) string {
	switch freeDisk := s.capacity - max(0, n.Number("tablespace_used")); {
	case s.memory/shares > n.Number("free_memory"):
		return describeLack(n, "DataMemory", s.memory/shares, n.Number("free_memory"), "raise DataMemory or delete rows")
	case s.disk/shares > freeDisk:
		return describeLack(n, "tablespace", s.disk/shares, freeDisk, "run ALTER TABLESPACE ... ADD DATAFILE")
	}
	return ""
}

func describeLack(n ndbinfo.Row, what string, need, free int, remedy string) string {
	return fmt.Sprintf("it needs %s of %s on data node %s, which has %s free; %s", model.Bytes(need).Human(),
		what, n["node_id"], model.Bytes(max(0, free)).Human(), remedy)
}
