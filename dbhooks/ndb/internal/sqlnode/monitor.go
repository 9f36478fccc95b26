package sqlnode

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// Monitor observes mysqld, and the data nodes through it.
type Monitor struct {
	*Server
	Starter     *Starter
	Drainer     *Drainer
	Reorganizer *Reorganizer
	Copier      *Copier
	Holder      *Holder
	Keeper      *TriggerKeeper
	Publisher   *Publisher
	Exchange    *Exchange
	Tables      *LocalTables
	Recreator   *Recreator

	arbitrator locked.Value[*int]
	full       locked.Value[string]    // why inserts fail, if they do
	table      locked.Value[string]    // NodeDetail.Table
	miscounted locked.Value[[]string]  // the warning of findMiscountedTable
	probed     locked.Value[time.Time] // when a probe last succeeded
	CountedAt  time.Time               // only Tend uses it

	discovery discovery
	DiskData  diskDataWatch
	MaxRows   MaxRowsWatch
	Epochs    epochWatch
}

// memoryOnlyTables selects the tables that NDB writes neither to its redo log nor to checkpoints.
const memoryOnlyTables = `SELECT o.fq_name AS name FROM ndbinfo.table_info t
	JOIN ndbinfo.dict_obj_info o ON o.id = t.table_id AND o.type = 2
	WHERE t.logged_table = 0 AND o.fq_name NOT LIKE 'mysql/%' AND o.fq_name NOT LIKE 'sys/%' ORDER BY 1 LIMIT 10`

func (s *Monitor) Status(ctx context.Context) (model.Instance, error) {
	v, err := s.StatusSnapshot()
	if err != nil {
		return model.Instance{}, err
	}
	db, err := s.DB()
	if err != nil {
		return model.Instance{}, err
	}
	// An SQL node holds none of the cluster's data, so only a running one can be adopted.
	in := model.Instance{PID: v.Process.PID, Initialised: v.Self.ID != 0 && workdir.Exists(s.DataDir()), TLS: s.Certs.Status(v)}
	in.SetAside, in.Unreplicated = workdir.ListPreserved(&s.PreservedDirs, s.DataDir()), s.Tables.Unreplicated()
	if v.Running() {
		in.CannotClone = s.Starter.WhyCannotClone(v)
	}
	status, err := GlobalStatus(ctx, db)
	switch number := sqlrow.ErrorNumber(err); {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist), number == ErServerShutdown:
		in.Reason = "mysqld is not accepting connections"
		return in, nil
	case number != 0, errors.Is(err, fs.ErrPermission):
		in.Initialised, in.Version = true, v.Launch.Version
		local.SetUnobservable(&in, fmt.Errorf("mysqld refuses the agent's connection as user %s: %w", s.Username(), err))
		// Applications use other accounts, so load balancers must keep using the server.
		in.Writable = !s.Drainer.IsDrained() && !workdir.Exists(s.Path(NewNodeFile)) && !v.Incomplete && s.isConnected(ctx, v)
		return in, nil
	case err != nil:
		in.Running, in.Reason = true, "mysqld is not responding: "+err.Error()
		return in, nil
	}
	in.Running, in.Initialised, in.Version = true, true, v.Launch.Version
	if in.Version == "" {
		if err := db.QueryRowContext(ctx, "SELECT @@version").Scan(&in.Version); err != nil {
			return model.Instance{}, err
		}
		in.Version = binaries.ServerVersion.FindString(in.Version)
	}
	in.Membership, in.Drained = s.Membership(v), s.Drainer.IsDrained()
	// With a connection pool, mysqld reports the ID that the asking session happens to use.
	in.Membership.ID = cmp.Or(in.Membership.ID, status["Ndb_cluster_node_id"])
	if v.Topology == nil {
		in.Adoption = s.adoption(ctx, db, in.Membership.ID)
	}
	in.Work, in.Detail = s.Reorganizer.Work.Load(), &model.Detail{Node: &model.NodeDetail{Arbitrator: s.arbitrator.Load(), Table: s.table.Load()}}
	in.ReadOnly, in.Warnings = s.full.Load(), slices.Concat(s.miscounted.Load(), s.DiskData.undo.Load())
	in.Reason = s.discovery.whyNotReady(ctx, db, WhyNotReady(ctx, db, status))
	in.Detail.Node.State, in.CommitsStalled = "NOT_READY", s.isBriefStall(in.Reason)
	if in.Reason != "" && !in.CommitsStalled || s.Copier.DescribeNewNode(&in) ||
		!describeAccess(ctx, db, &in, status["Threads_connected"]) {
		return in, nil
	}
	tableLocked, recreating := IsRenewed(s.Path(LockedFile)), s.Recreator.IsPending(v)
	if in.Writable = !in.Drained && !v.Incomplete && !tableLocked && !recreating; in.CommitsStalled {
		in.StalledFor = s.Epochs.StalledFor(time.Now())
		return in, nil
	}
	in.Healthy, in.Detail.Node.State = true, "CONNECTED"
	if v.Incomplete {
		in.Reason = "the health check fails, because a restore has not finished loading the tables"
	} else if recreating {
		in.Reason = "the health check fails until the restored accounts, views, routines and triggers have been created"
	} else if tableLocked {
		in.Reason = "the health check fails, because " + cmp.Or(s.Holder.Waiting.Load(), "a table is locked")
	}
	in.Warnings = slices.Concat(in.Warnings, s.Copier.Warnings(), s.Keeper.Warnings.Load(), s.Holder.Warnings(), s.Publisher.Warnings(),
		s.MaxRows.Warnings.Load(), s.Notes(RecreationNotesFile))
	if n := status["Ndb_metadata_excluded_count"]; n > 0 {
		in.Warnings = append(in.Warnings, fmt.Sprintf("mysqld cannot use %d of NDB's tables or other objects, "+
			"for example because a local table has the same name; see its error log", n))
	}
	interval := max(epochInterval(v.Stored.Parameters), epochInterval(v.Launch.Parameters))
	if in.CommitsStalled = s.Epochs.Stalled(time.Now(), interval, func() string { return ReadEpochs(ctx, db) }); in.CommitsStalled {
		in.StalledFor = s.Epochs.StalledFor(time.Now())
	}
	in.Blockers = s.ClientBlockers(ctx, v)
	if in.Work != nil {
		in.Blockers = append(in.Blockers, "it "+in.Work.What)
	}
	ready := status["Ndb_number_of_ready_data_nodes"]
	s.Reorganizer.DescribeFailedAttempt(&in, v, ready)
	for _, risk := range s.DiskData.tablespaces.Load() {
		s.Reorganizer.KeepDataNodesRunning(&in, v, ready, FullSpaceAcceptedFile, risk)
	}
	return in, nil
}

// isConnected reports whether a management node sees the server, and a data node that serves.
func (s *Monitor) isConnected(ctx context.Context, v local.Snapshot) bool {
	if v.Self.ID == 0 {
		return false
	}
	status, err := s.Cluster.Status(ctx, v.ManagementAddrs(), v.Self.ID)
	return err == nil && cluster.HasContact(status, v.Self.ID) &&
		slices.ContainsFunc(status.OfType(mgm.Data), func(n mgm.Node) bool { return n.State == mgm.Started })
}

// Tend observes the data nodes, and exchanges the objects that NDB does not distribute.
func (s *Monitor) Tend(ctx context.Context) error {
	db, err := s.DB()
	if err != nil {
		return err
	}
	err = errors.Join(s.Drainer.RenewDrain(), s.tendTables(ctx, db))
	s.findArbitrator(ctx, db)
	s.findFullNode(ctx, db)
	s.findUserTable(ctx, db)
	if s.DiskData.check(ctx, db) {
		_ = workdir.RemoveIfExists(s.Path(FullSpaceAcceptedFile)) // the next check tries again
	}
	s.findMiscountedTable(ctx, db)
	if v, err := s.PlacedSnapshot(); err == nil && s.arbitrator.Load() != nil { // ndbinfo answers
		s.MaxRows.Check(ctx, db, v.Topology)
	}
	s.Reorganizer.ForgetRepairedAttempt(ctx, db)
	s.Exchange.ShareObjects(ctx, db)
	return err
}

// Inspect is the part of Tend that decides whether inserts work. The agent calls it during a pause.
func (s *Monitor) Inspect(ctx context.Context) {
	if db, err := s.DB(); err == nil { // Status reports the error
		s.findFullNode(ctx, db)
	}
}

// tendTables lists the local tables, and keeps new ones from being created by mistake.
func (s *Monitor) tendTables(ctx context.Context, db *sql.DB) error {
	ctx, cancel := context.WithTimeout(ctx, ndbinfo.SelectTimeout)
	defer cancel()
	v, err := s.StatusSnapshot()
	if err != nil || db.PingContext(ctx) != nil { // Status reports a server that is down
		return err
	}
	if v.Topology != nil && v.Topology.ReplicatesByDefault && v.Self.ID != 0 {
		err = s.Tables.UseNDBByDefault(ctx, db, v)
	}
	return errors.Join(err, s.Tables.FindIfDue(ctx, db))
}

// findArbitrator reads the arbitrator's ID from ndbinfo, because only the data nodes know it.
func (s *Monitor) findArbitrator(ctx context.Context, db *sql.DB) {
	ctx, cancel := context.WithTimeout(ctx, ndbinfo.SelectTimeout)
	defer cancel()
	// Without the cast, the view's collation conflicts with that of the connection.
	const query = "SELECT MIN(IF(CAST(arb_connected AS BINARY) = 'Yes', arbitrator, 0)) FROM ndbinfo.membership"
	var arbitrator *int // stays nil without an answer
	_ = db.QueryRowContext(ctx, query).Scan(&arbitrator)
	s.arbitrator.Store(arbitrator)
}

// findUserTable looks for a table that would prevent a restore, so that a dry run can name it.
func (s *Monitor) findUserTable(ctx context.Context, db *sql.DB) {
	ctx, cancel := context.WithTimeout(ctx, ndbinfo.SelectTimeout)
	defer cancel()
	const query = "SELECT fq_name FROM ndbinfo.dict_obj_info WHERE type = 2 AND fq_name NOT LIKE 'mysql/%' AND " +
		"fq_name NOT LIKE 'sys/%' AND fq_name NOT LIKE '" + sqlobjects.RestoredDatabase + "/%' AND fq_name NOT LIKE '%/NDB$%' LIMIT 1"
	var name string // stays empty without an answer; the restore checks for itself
	_ = db.QueryRowContext(ctx, query).Scan(&name)
	s.table.Store(strings.Replace(name, "/def/", ".", 1))
}

// findFullNode looks for a data node whose DataMemory is used up, except for the reserve for
// restarts. No node is reported as unhealthy for that, which would block a rollout that fixes it.
func (s *Monitor) findFullNode(ctx context.Context, db *sql.DB) {
	ctx, cancel := context.WithTimeout(ctx, ndbinfo.SelectTimeout)
	defer cancel()
	// The unit is a page of 32 KiB. A table grows by several at a time.
	const query = "SELECT node_id FROM ndbinfo.resources WHERE CAST(resource_name AS BINARY) = 'DATA_MEMORY' " +
		"AND max > 0 AND used + spare + 8 >= max ORDER BY node_id LIMIT 1"
	var id int
	var full string
	if db.QueryRowContext(ctx, query).Scan(&id) == nil {
		full = fmt.Sprintf("the DataMemory of data node %d is used up, so inserts fail with \"table is full\"; "+
			"raise DataMemory or delete rows", id)
	}
	s.full.Store(full)
}

// adoption describes an SQL node that was running before the cluster had a topology.
func (s *Monitor) adoption(ctx context.Context, db *sql.DB, id int) *model.Adoption {
	a := &model.Adoption{Changes: []string{"the definitions of any triggers, views, routines, events and " +
		"accounts will be kept in the NDB table mysql." + sqlobjects.TableName + ", for new SQL nodes and backups",
		"NDB will become the default storage engine once no SQL node has tables of another, unless default_storage_engine is set"}}
	if id == 0 {
		a.Wrong = append(a.Wrong, "mysqld is not connected to an NDB cluster")
	}
	var dir string
	var port int
	err := db.QueryRowContext(ctx, "SELECT @@datadir, @@port").Scan(&dir, &port)
	if err == nil && port != cluster.PortOf(s.Cfg.Bind()) {
		a.Wrong = append(a.Wrong, fmt.Sprintf("mysqld listens on port %d; put that port in the service's address", port))
	}
	if err == nil && !workdir.SameDir(dir, s.DataDir()) {
		a.Wrong = append(a.Wrong, fmt.Sprintf("mysqld keeps its data in %s; set data_dir to that directory", dir))
	}
	if s.Cfg.Extra[option.KeyConfigFile] == "" {
		a.Changes = append(a.Changes, "after its next restart mysqld will no longer read my.cnf, and will "+
			"listen only on "+s.Cfg.Bind()+"; set config_file to that file to keep its options and addresses")
	}
	return a
}

// describeAccess reports the settings that keep applications out. The agent's own session proves
// nothing about them, because administrators are exempt. It returns false if no client can connect.
func describeAccess(ctx context.Context, db *sql.DB, in *model.Instance, connections int) bool {
	var hidden, offline, readOnly bool
	var limit int
	err := db.QueryRowContext(ctx, "SELECT @@skip_networking, @@offline_mode, @@read_only, @@max_connections").
		Scan(&hidden, &offline, &readOnly, &limit)
	switch {
	case err != nil:
		in.Reason = "mysqld is not responding: " + err.Error()
	case hidden:
		in.Reason = "mysqld is not listening, because it was started with skip_networking; run `ferryman restart NODE`"
	case offline:
		in.Reason = "mysqld refuses applications, because offline_mode is ON; turn it off to put the node back in service"
	case readOnly:
		in.ReadOnly = cmp.Or(in.ReadOnly, "read_only is ON")
	}
	// Only warn: failing the health check would send the excess clients to the other SQL nodes.
	if err == nil && connections >= limit {
		in.Saturated = fmt.Sprintf("all %d connections are in use, so new clients get "+
			"\"Too many connections\"; raise max_connections or close idle sessions", limit)
		in.Warnings = append(in.Warnings, in.Saturated)
	}
	return err == nil && !hidden && !offline
}

// discoveryLimit is the longest that an SQL node counts as not ready while it looks for new tables.
const discoveryLimit = 30 * time.Second

// discovery has an SQL node look for the tables that were created in single user mode, as they are
// by a restore. By itself mysqld does that once a minute, and reports them as missing until then.
type discovery struct {
	mu    sync.Mutex
	due   bool
	until time.Time // zero unless a search is running
}

// whyNotReady returns why, the caller's reason that the server cannot write, if it is set.
// Otherwise it gives a reason while mysqld searches for new tables. A failed search is ignored.
func (d *discovery) whyNotReady(ctx context.Context, db *sql.DB, why string) string {
	const singleUserError = "Got error 299 "
	d.mu.Lock()
	defer d.mu.Unlock()
	if why != "" {
		d.due = d.due || strings.Contains(why, singleUserError)
		return why
	}
	if d.due {
		_, _ = db.ExecContext(ctx, "SET GLOBAL ndb_metadata_sync = @@ndb_metadata_check")
		d.due, d.until = false, time.Now().Add(discoveryLimit)
	}
	var searching bool
	if time.Now().Before(d.until) && db.QueryRowContext(ctx, "SELECT @@ndb_metadata_sync").Scan(&searching) == nil && searching {
		return "mysqld is looking for tables that were created in single user mode"
	}
	d.until = time.Time{}
	return ""
}

// findMiscountedTable updates the warning about wrong replica counts, unless its query fails.
func (s *Monitor) findMiscountedTable(ctx context.Context, db *sql.DB) {
	if time.Since(s.CountedAt) < ndbinfo.CountEvery {
		return
	}
	s.CountedAt = time.Now()
	ctx, cancel := context.WithTimeout(ctx, ndbinfo.SelectTimeout)
	defer cancel()
	var name string
	err := db.QueryRowContext(ctx, "SELECT (SELECT COALESCE(parent_fq_name, fq_name) FROM ndbinfo.memory_per_fragment m "+
		"WHERE m.table_id = f.table_id LIMIT 1) FROM ndbinfo.table_fragments f "+
		"WHERE num_alive_replicas > no_of_replicas LIMIT 1").Scan(&name)
	if err == nil {
		s.miscounted.Store([]string{fmt.Sprintf(ndbinfo.MiscountAdvice, "table "+strings.Replace(name, "/def/", ".", 1))})
	} else if errors.Is(err, sql.ErrNoRows) {
		s.miscounted.Store(nil)
	}
}

// CheckShutdown implements dbhooks.ShutdownChecker.
func (s *Monitor) CheckShutdown(ctx context.Context) (losses []string, err error) {
	db, err := s.DB()
	if err != nil {
		return nil, err
	}
	tables, err := sqlrow.Query(ctx, db, memoryOnlyTables)
	if err != nil {
		return nil, fmt.Errorf("cannot look for NOLOGGING tables: %w", err)
	}
	var names []string
	for _, table := range tables {
		names = append(names, strings.Replace(table["name"], "/def/", ".", 1))
	}
	if len(names) > 0 {
		losses = append(losses, "a stop would lose the rows of the NOLOGGING tables "+strings.Join(names, ", ")+
			"; drop them, or rebuild them with ALTER TABLE ... COMMENT='NDB_TABLE=NOLOGGING=0'")
	}
	return losses, nil
}

// isBriefStall records the result of a probe, and reports whether the server should keep its
// clients although the probe failed. A silent data node stalls all SQL nodes alike, so a load
// balancer would have none left, and would refuse clients whose commits only have to wait.
func (s *Monitor) isBriefStall(reason string) bool {
	if reason == "" {
		s.probed.Store(time.Now())
	}
	return reason == ReasonStalled && time.Since(s.probed.Load()) < StallGrace
}
