package ndb

import (
	"context"
	"database/sql"
	"fmt"

	"ferryman/model"
)

// After NDB has rolled back a REORGANIZE PARTITION, a data node can fail to load the table's
// definition when it starts. ndbinfo does not show that, so attemptFile is the only evidence.

// riskAcceptedFile is created by an operator to let the data nodes stop. attemptFile must stay, or
// the statement would be repeated.
const riskAcceptedFile = "ferryman-allow-stops"

// fullSpaceAcceptedFile does the same for a full tablespace, until that has room again.
const fullSpaceAcceptedFile = "ferryman-allow-stops-with-full-tablespace"

// describeFailedAttempt keeps the data nodes running after a failed attempt, as well as this node
// with its record.
func (s *sqlNode) describeFailedAttempt(in *model.Instance, v snapshot, readyDataNodes int) {
	if in.Work != nil || !exists(s.path(attemptFile)) {
		return
	}
	last := attempt{Failure: "a reorganization has failed"}
	_ = s.readRecord(attemptFile, &last) // a damaged record still counts
	s.keepDataNodesRunning(in, v, readyDataNodes, riskAcceptedFile, last.Failure+"; a data node that stops "+
		"may fail to start again (error 2355) until that table is dropped, or rebuilt with ALTER TABLE ... ENGINE=NDB, ALGORITHM=COPY")
}

// keepDataNodesRunning reports a risk as both a warning and a blocker, which makes the planner stop
// no data node.
func (s *sqlNode) keepDataNodesRunning(in *model.Instance, v snapshot, readyDataNodes int, waiver, risk string) {
	why := fmt.Sprintf("%s; to accept that risk, create the file %s", risk, s.path(waiver))
	if in.Warnings = append(in.Warnings, why); exists(s.path(waiver)) {
		return
	}
	// The replacement of a lost data node cannot start until this node has restarted. No other data
	// node is stopped meanwhile.
	if in.Membership.Needs != model.NeedsRestart || readyDataNodes >= len(v.topology.OfRole(RoleData)) {
		in.Blockers = append(in.Blockers, why)
	}
}

// forgetRepairedAttempt removes attemptFile once its table is gone or spans all node groups. A
// rebuilt table has a new ID.
func (s *sqlNode) forgetRepairedAttempt(ctx context.Context, db *sql.DB) {
	var last attempt
	if s.work.Load() != nil || s.readRecord(attemptFile, &last) != nil || last.TableID == 0 {
		return
	}
	v, err := s.placedSnapshot()
	if err != nil || s.checkSchemaChanges(ctx) != nil { // the statement may still be running
		return
	}
	ctx, cancel := context.WithTimeout(ctx, selectTimeout)
	defer cancel()
	var fragments, groups int // ndbinfo is empty while the data nodes are unreachable
	err = db.QueryRowContext(ctx, "SELECT COUNT(*), COUNT(DISTINCT IF(f.table_id = ?, m.group_id, NULL)) "+
		"FROM ndbinfo.table_fragments f JOIN ndbinfo.membership m ON m.node_id = f.current_primary",
		last.TableID).Scan(&fragments, &groups)
	if err == nil && fragments > 0 && (groups == 0 || groups >= len(v.topology.Groups())) && s.work.Load() == nil {
		_ = removeIfExists(s.path(attemptFile)) // the next round tries again
	}
}
