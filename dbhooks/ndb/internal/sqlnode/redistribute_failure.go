package sqlnode

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"

	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// After NDB has rolled back a REORGANIZE PARTITION, a data node can fail to load the table's
// definition when it starts. ndbinfo does not show that, so AttemptFile is the only evidence.

// RiskAcceptedFile is created by an operator to let the data nodes stop. AttemptFile must stay, or
// the statement would be repeated.
const RiskAcceptedFile = "ferryman-allow-stops"

// FullSpaceAcceptedFile does the same for a full tablespace, until that has room again.
const FullSpaceAcceptedFile = "ferryman-allow-stops-with-full-tablespace"

// DescribeFailedAttempt keeps the data nodes running after a failed attempt, as well as this node
// with its record.
func (s *Reorganizer) DescribeFailedAttempt(in *model.Instance, v local.Snapshot, readyDataNodes int) {
	if in.Work != nil || !workdir.Exists(s.Path(AttemptFile)) {
		return
	}
	last := Attempt{Failure: "a reorganization has failed"}
	_ = s.ReadRecord(AttemptFile, &last) // a damaged record still counts
	risk := last.Failure
	if !last.Misplaced {
		risk += "; a data node that stops may fail to start again (error 2355) until that table is dropped, or rebuilt"
	}
	s.KeepDataNodesRunning(in, v, readyDataNodes, RiskAcceptedFile, risk+" with ALTER TABLE ... ENGINE=NDB, ALGORITHM=COPY")
}

// KeepDataNodesRunning reports a risk as both a warning and a blocker, which makes the planner stop
// no data node.
func (s *Reorganizer) KeepDataNodesRunning(in *model.Instance, v local.Snapshot, readyDataNodes int, waiver, risk string) {
	why := fmt.Sprintf("%s; to accept that risk, create the file %s", risk, s.Path(waiver))
	if in.Warnings = append(in.Warnings, why); workdir.Exists(s.Path(waiver)) {
		return
	}
	// The replacement of a lost data node cannot start until this node has restarted. No other data
	// node is stopped meanwhile.
	if in.Membership.Needs != model.NeedsRestart || readyDataNodes >= len(v.Topology.OfRole(product.RoleData)) {
		in.Blockers = append(in.Blockers, why)
	}
}

// ForgetRepairedAttempt is reviewAttempt for the time between redistributions.
func (s *Reorganizer) ForgetRepairedAttempt(ctx context.Context, db *sql.DB) {
	var last Attempt
	if s.reviewing.TryLock() {
		defer s.reviewing.Unlock()
		if s.ReadRecord(AttemptFile, &last) == nil && last.TableID != 0 {
			_ = s.reviewAttempt(ctx, db, last) // the next round tries again
		}
	}
}

// reviewAttempt removes AttemptFile once its table is gone, and closes the attempt once the table
// spans all node groups. A rebuilt table has a new ID.
func (s *Reorganizer) reviewAttempt(ctx context.Context, db *sql.DB, last Attempt) error {
	v, err := s.PlacedSnapshot()
	if err := cmp.Or(err, s.CheckSchemaChanges(ctx)); err != nil { // the statement may still be running
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, ndbinfo.SelectTimeout)
	defer cancel()
	var fragments, groups int
	err = db.QueryRowContext(ctx, "SELECT COUNT(*), COUNT(DISTINCT IF(f.table_id = ?, m.group_id, NULL)) "+
		"FROM ndbinfo.table_fragments f JOIN ndbinfo.membership m ON m.node_id = f.current_primary",
		last.TableID).Scan(&fragments, &groups)
	switch {
	case err != nil:
		return err
	case fragments == 0:
		return errors.New("ndbinfo is empty, because the data nodes are unreachable")
	case groups == 0:
		return workdir.RemoveIfExists(s.Path(AttemptFile))
	case groups >= len(v.Topology.Groups()) && !last.Misplaced:
		return s.closeAttempt(ctx, db, last)
	}
	return nil
}
