// Package ndbinfo interprets the output of ndbinfo_select_all and ndb_show_tables.
package ndbinfo

import (
	"fmt"
	"strings"
	"time"

	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/sqlrow"
)

// The management protocol does not show the arbitrator, the connections between other nodes, or
// schema changes. The data nodes' ndbinfo tables do, and can be read without an SQL node.

const SelectTimeout = 30 * time.Second

// Row is a row of an ndbinfo table, by column name.
type Row = sqlrow.Row

// TableOutput collects the output of ndbinfo_select_all, and calls complete after want headings.
type TableOutput struct {
	strings.Builder
	Want     int
	Complete func()
	scanned  int // the length of the lines that have been examined
}

func (o *TableOutput) Write(p []byte) (int, error) {
	o.Builder.Write(p)
	for line := range strings.Lines(o.String()[o.scanned:]) {
		if !strings.HasSuffix(line, "\n") {
			break
		}
		if o.scanned += len(line); strings.HasPrefix(line, "node_id\t") {
			if o.Want--; o.Want == 0 {
				o.Complete()
			}
		}
	}
	return len(p), nil
}

// ParseTables reads tab-separated values. Each table begins with a line of column names, the first
// of which is node_id.
func ParseTables(text string) (tables [][]Row) {
	var columns []string
	for line := range strings.Lines(text) {
		switch fields := strings.Split(strings.TrimRight(line, "\r\n"), "\t"); {
		case fields[0] == "node_id":
			columns, tables = fields, append(tables, nil)
		case columns != nil && len(fields) > 1:
			r := Row{}
			for i, value := range fields[:min(len(fields), len(columns))] {
				r[columns[i]] = value
			}
			tables[len(tables)-1] = append(tables[len(tables)-1], r)
		}
	}
	return tables
}

// MissingArbitrator examines ndbinfo.membership. Without an arbitrator, the loss of one data node
// can stop all the others.
func MissingArbitrator(membership []Row) string {
	for _, r := range membership {
		if r.Number("arbitrator") <= 0 || r.Number("arb_connected") != 1 {
			return fmt.Sprintf("data node %d is not connected to an arbitrator", r.Number("node_id"))
		}
	}
	return ""
}

// Disagreement examines ndbinfo.membership for signs that the started data nodes do not form one
// cluster with one president and one arbitrator.
func Disagreement(membership []Row, status mgm.Status) string {
	// Also count each row's neighbors as members: a node not yet connected to the tool has no row.
	members := map[int]bool{}
	for _, r := range membership {
		for _, column := range []string{"president", "arbitrator"} {
			if first := membership[0]; r[column] != first[column] {
				return fmt.Sprintf("data nodes %s and %s disagree on the %s (node %s or %s); if this persists, "+
					"check the network between them", first["node_id"], r["node_id"], column, first[column], r[column])
			}
		}
		for _, column := range []string{"node_id", "left_node", "right_node"} {
			members[r.Number(column)] = true
		}
	}
	for _, n := range status.OfType(mgm.Data) {
		if n.State == mgm.Started && !members[n.ID] {
			return fmt.Sprintf("data node %d is started, but the other data nodes do not count it as a "+
				"member; if this persists, check the network between them", n.ID)
		}
	}
	return ""
}

// SchemaChange examines ndbinfo.operations for the global schema lock, a row of SYSTAB_0 that an
// SQL node locks during DDL. A data node cannot start during a schema change.
func SchemaChange(operations []Row) string {
	const systab0, readExclusive = 2, 3
	for _, r := range operations {
		if r.Number("tableid") == systab0 && r.Number("op") == readExclusive {
			return "a schema change is running, and a data node cannot start until it has finished"
		}
	}
	return ""
}

// ConnectedLinks returns the pairs of a data node and another node that ndbinfo.transporters shows
// as connected.
func ConnectedLinks(transporters []Row) map[[2]int]bool {
	const connected = 0
	links := map[[2]int]bool{}
	for _, r := range transporters {
		if r.Number("connection_status") == connected {
			links[[2]int{r.Number("node_id"), r.Number("remote_node_id")}] = true
		}
	}
	return links
}

// DependentClient examines ndbinfo.transporters for an API node that is connected to data node id
// but not to all others. Such a client has not reconnected yet, or has an outdated address.
func DependentClient(transporters []Row, status mgm.Status, id int) string {
	links := ConnectedLinks(transporters)
	for _, api := range status.OfType(mgm.API) {
		if api.State != mgm.Connected || !links[[2]int{id, api.ID}] {
			continue // this also skips ndbinfo_select_all itself, which connected after the status
		}
		for _, n := range status.OfType(mgm.Data) {
			if n.State == mgm.Started && n.Group != mgm.NoGroup && !links[[2]int{n.ID, api.ID}] {
				return fmt.Sprintf("API node %d is not connected to data node %d; if this persists, restart the API node",
					api.ID, n.ID)
			}
		}
	}
	return ""
}

// A REORGANIZE PARTITION that succeeds after a failed one can leave fragments that count more live
// replicas than they have. The next data node to start then exits with error 2341, even without
// its files. The failure or start of a node changes both numbers together.

const (
	MiscountAdvice = "NDB counts more replicas of %s than exist, as happens after a failed REORGANIZE PARTITION, so a " +
		"data node that stops cannot start again; rebuild the table with ALTER TABLE ... ENGINE=NDB, ALGORITHM=COPY"
	// CountEvery is how often an SQL node checks the replica counts, at one row per fragment.
	CountEvery = time.Minute
)

// MiscountedReplicas returns a warning if ndbinfo.table_fragments shows too many live replicas.
func MiscountedReplicas(fragments []Row) string {
	if len(fragments) == 0 { // NDB has tables of its own
		return "ndbinfo.table_fragments is empty, so the replica counts cannot be checked; " +
			"check with `ndb_mgm -e show` that all data nodes have started"
	}
	for _, r := range fragments {
		if r.Number("num_alive_replicas") > r.Number("no_of_replicas") {
			return fmt.Sprintf(MiscountAdvice, "the table with ID "+r["table_id"]+" (`ferryman status` names it)")
		}
	}
	return ""
}
