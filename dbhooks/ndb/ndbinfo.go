package ndb

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/sqlrow"
)

// The management protocol does not show the arbitrator, the connections between other nodes, or
// schema changes. The data nodes' ndbinfo tables do, and can be read without an SQL node.

const selectTimeout = 30 * time.Second

// row is a row of an ndbinfo table, by column name.
type row = sqlrow.Row

// selectAll returns the rows of each named ndbinfo table. It runs ndbinfo_select_all only once,
// because connecting is slow. It fails if the last table is empty.
func (s *service) selectAll(ctx context.Context, v snapshot, names ...string) ([][]row, error) {
	ctx, cancel := context.WithTimeout(ctx, selectTimeout)
	defer cancel()
	program, err := s.tool(v.launch.Home, "ndbinfo_select_all")
	if err == nil {
		err = s.writeOptions(nil)
	}
	// The program takes up to a second to disconnect, during which the rows would become stale. It
	// is killed instead, once the heading of one more table shows that the others are complete.
	out := &tableOutput{want: len(names) + 1, complete: cancel}
	if err == nil {
		args := []string{s.defaultsFlag(), "--ndb-connectstring=" + v.connectString(),
			"--connect-retries=1", "--connect-retry-delay=1"}
		err = runTo(ctx, out, program, slices.Concat(args, names, []string{"nodes"})...)
	}
	tables := parseTables(out.String())
	if len(tables) > len(names) && len(tables[len(names)-1]) > 0 {
		return tables[:len(names)], nil
	}
	if err == nil || len(tables) > len(names) {
		err = fmt.Errorf("the output of ndbinfo_select_all is missing a table: %.200q", out)
	}
	return nil, fmt.Errorf("cannot read the ndbinfo tables (reading them needs a free [api] slot): %w", err)
}

// tableOutput collects the output of ndbinfo_select_all, and calls complete after want headings.
type tableOutput struct {
	strings.Builder
	want     int
	complete func()
	scanned  int // the length of the lines that have been examined
}

func (o *tableOutput) Write(p []byte) (int, error) {
	o.Builder.Write(p)
	for line := range strings.Lines(o.String()[o.scanned:]) {
		if !strings.HasSuffix(line, "\n") {
			break
		}
		if o.scanned += len(line); strings.HasPrefix(line, "node_id\t") {
			if o.want--; o.want == 0 {
				o.complete()
			}
		}
	}
	return len(p), nil
}

// parseTables reads tab-separated values. Each table begins with a line of column names, the first
// of which is node_id.
func parseTables(text string) (tables [][]row) {
	var columns []string
	for line := range strings.Lines(text) {
		switch fields := strings.Split(strings.TrimRight(line, "\r\n"), "\t"); {
		case fields[0] == "node_id":
			columns, tables = fields, append(tables, nil)
		case columns != nil && len(fields) > 1:
			r := row{}
			for i, value := range fields[:min(len(fields), len(columns))] {
				r[columns[i]] = value
			}
			tables[len(tables)-1] = append(tables[len(tables)-1], r)
		}
	}
	return tables
}

// missingArbitrator examines ndbinfo.membership. Without an arbitrator, the loss of one data node
// can stop all the others.
func missingArbitrator(membership []row) string {
	for _, r := range membership {
		if r.Number("arbitrator") <= 0 || r.Number("arb_connected") != 1 {
			return fmt.Sprintf("data node %d is not connected to an arbitrator", r.Number("node_id"))
		}
	}
	return ""
}

// disagreement examines ndbinfo.membership for signs that the started data nodes do not form one
// cluster with one president and one arbitrator.
func disagreement(membership []row, status mgm.Status) string {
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

// schemaChange examines ndbinfo.operations for the global schema lock, a row of SYSTAB_0 that an
// SQL node locks during DDL. A data node cannot start during a schema change.
func schemaChange(operations []row) string {
	const systab0, readExclusive = 2, 3
	for _, r := range operations {
		if r.Number("tableid") == systab0 && r.Number("op") == readExclusive {
			return "a schema change is running, and a data node cannot start until it has finished"
		}
	}
	return ""
}

// connectedLinks returns the pairs of a data node and another node that ndbinfo.transporters shows
// as connected.
func connectedLinks(transporters []row) map[[2]int]bool {
	const connected = 0
	links := map[[2]int]bool{}
	for _, r := range transporters {
		if r.Number("connection_status") == connected {
			links[[2]int{r.Number("node_id"), r.Number("remote_node_id")}] = true
		}
	}
	return links
}

// dependentClient examines ndbinfo.transporters for an API node that is connected to data node id
// but not to all others. Such a client has not reconnected yet, or has an outdated address.
func dependentClient(transporters []row, status mgm.Status, id int) string {
	links := connectedLinks(transporters)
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
