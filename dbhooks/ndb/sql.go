package ndb

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/go-sql-driver/mysql"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/internal/preserved"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/internal/host/hostname"
	"ferryman/model"
)

// MySQL error numbers.
const (
	erOptionPreventsStatement = 1290 // such as super_read_only
	erServerShutdown          = 1053
)

// sqlNode is the engine of mysqld.
type sqlNode struct {
	*service

	poolMu sync.Mutex
	pool   *sql.DB

	arbitrator locked.Value[*int]
	full       locked.Value[string]      // why inserts fail, if they do
	work       locked.Value[*model.Work] // of a redistribution
	miscounted locked.Value[[]string]    // the warning of findMiscountedTable
	probed     locked.Value[time.Time]   // when a probe last succeeded
	countedAt  time.Time                 // only Tend uses it

	discovery     discovery
	diskData      diskDataWatch
	maxRows       maxRowsWatch
	epochs        epochWatch
	sharing       sharing
	triggers      triggerWatch
	hold          triggerHold
	preservedDirs preserved.Cache
}

func (s *sqlNode) Traits() model.Traits {
	t := s.traits(model.OpDrain, model.OpUndrain, model.OpRedistribute, model.OpVerify)
	if s.dataDir() != s.cfg.Dir { // see preserveFiles
		t.Ops = append(t.Ops, model.OpClone)
	}
	return t
}

// db returns the agent's connections. Each new one reads the password again.
func (s *sqlNode) db() (*sql.DB, error) {
	s.poolMu.Lock()
	defer s.poolMu.Unlock()
	if s.pool != nil {
		return s.pool, nil
	}
	config := driverConfig(cmp.Or(s.cfg.Extra[keyConnect], s.socket()), s.username(), "")
	err := config.Apply(mysql.BeforeConnect(func(_ context.Context, c *mysql.Config) error {
		c.Passwd = s.cfg.CurrentPassword()
		return nil
	}))
	if err != nil {
		return nil, err
	}
	connector, err := mysql.NewConnector(config)
	if err != nil {
		return nil, err
	}
	s.pool = sql.OpenDB(connector)
	return s.pool, nil
}

// driverConfig returns the settings for a host:port or a Unix socket.
func driverConfig(address, user, password string) *mysql.Config {
	config := mysql.NewConfig()
	config.Net, config.Addr, config.User, config.Passwd = "tcp", address, user, password
	if address != "" && address[0] == '/' {
		config.Net = "unix"
	}
	config.DialFunc = hostname.Dial
	config.Logger = &mysql.NopLogger{} // the errors are returned as well
	config.Params = map[string]string{"autocommit": "1"}
	return config
}

// Close releases the connections. The server keeps running.
func (s *sqlNode) Close() error {
	s.hold.stop()
	s.poolMu.Lock()
	defer s.poolMu.Unlock()
	if s.pool == nil {
		return nil
	}
	pool := s.pool
	s.pool = nil
	return pool.Close()
}

func (s *sqlNode) Status(ctx context.Context) (model.Instance, error) {
	v, err := s.statusSnapshot()
	if err != nil {
		return model.Instance{}, err
	}
	db, err := s.db()
	if err != nil {
		return model.Instance{}, err
	}
	// An SQL node holds none of the cluster's data, so only a running one can be adopted.
	in := model.Instance{PID: v.process.PID, Initialised: v.self.ID != 0 && exists(s.dataDir()), TLS: s.tlsStatus(v)}
	in.SetAside = listPreserved(&s.preservedDirs, s.dataDir())
	if v.running() {
		in.CannotClone = s.whyCannotClone(v)
	}
	status, err := globalStatus(ctx, db)
	switch number := sqlrow.ErrorNumber(err); {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist), number == erServerShutdown:
		in.Reason = "mysqld is not accepting connections"
		return in, nil
	case number != 0, errors.Is(err, fs.ErrPermission):
		in.Initialised, in.Version = true, v.launch.Version
		setUnobservable(&in, fmt.Errorf("mysqld refuses the agent's connection as user %s: %w", s.username(), err))
		// Applications use other accounts, so load balancers must keep using the server.
		in.Writable = !s.isDrained() && !exists(s.path(newNodeFile)) && !v.incomplete && s.isConnected(ctx, v)
		return in, nil
	case err != nil:
		in.Running, in.Reason = true, "mysqld is not responding: "+err.Error()
		return in, nil
	}
	in.Running, in.Initialised, in.Version = true, true, v.launch.Version
	if in.Version == "" {
		if err := db.QueryRowContext(ctx, "SELECT @@version").Scan(&in.Version); err != nil {
			return model.Instance{}, err
		}
		in.Version = serverVersion.FindString(in.Version)
	}
	in.Membership, in.Drained = s.membership(v), s.isDrained()
	// With a connection pool, mysqld reports the ID that the asking session happens to use.
	in.Membership.ID = cmp.Or(in.Membership.ID, status["Ndb_cluster_node_id"])
	if v.topology == nil {
		in.Adoption = s.adoption(ctx, db, in.Membership.ID)
	}
	in.Work, in.Detail = s.work.Load(), &model.Detail{Node: &model.NodeDetail{Arbitrator: s.arbitrator.Load()}}
	in.ReadOnly, in.Warnings = s.full.Load(), slices.Concat(s.miscounted.Load(), s.diskData.undo.Load())
	in.Reason = s.discovery.whyNotReady(ctx, db, whyNotReady(ctx, db, status))
	in.Detail.Node.State, in.CommitsStalled = "NOT_READY", s.isBriefStall(in.Reason)
	if in.Reason != "" && !in.CommitsStalled || s.describeNewNode(&in) ||
		!describeAccess(ctx, db, &in, status["Threads_connected"]) {
		return in, nil
	}
	tableLocked := isRenewed(s.path(lockedFile))
	if in.Writable = !in.Drained && !v.incomplete && !tableLocked; in.CommitsStalled {
		return in, nil
	}
	in.Healthy, in.Detail.Node.State = true, "CONNECTED"
	if v.incomplete {
		in.Reason = "the health check fails, because a restore has not finished loading the tables"
	} else if tableLocked {
		in.Reason = "the health check fails, because " + cmp.Or(s.hold.waiting.Load(), "a table is locked")
	}
	in.Warnings = slices.Concat(in.Warnings, s.copyWarnings(), s.triggers.warnings.Load(), s.hold.warnings(), s.sharing.warnings(),
		s.maxRows.warnings.Load())
	if n := status["Ndb_metadata_excluded_count"]; n > 0 {
		in.Warnings = append(in.Warnings, fmt.Sprintf("mysqld cannot use %d of NDB's tables or other objects, "+
			"for example because a local table has the same name; see its error log", n))
	}
	interval := max(epochInterval(v.stored.Parameters), epochInterval(v.launch.Parameters))
	in.CommitsStalled = s.epochs.stalled(time.Now(), interval, func() string { return readEpochs(ctx, db) })
	in.Blockers = s.clientBlockers(ctx, v)
	if in.Work != nil {
		in.Blockers = append(in.Blockers, "it "+in.Work.What)
	}
	ready := status["Ndb_number_of_ready_data_nodes"]
	s.describeFailedAttempt(&in, v, ready)
	for _, risk := range s.diskData.tablespaces.Load() {
		s.keepDataNodesRunning(&in, v, ready, fullSpaceAcceptedFile, risk)
	}
	return in, nil
}

// isConnected reports whether a management node sees the server, and a data node that serves.
func (s *sqlNode) isConnected(ctx context.Context, v snapshot) bool {
	if v.self.ID == 0 {
		return false
	}
	status, err := s.clusterStatus(ctx, v.managementAddrs(), v.self.ID)
	return err == nil && hasContact(status, v.self.ID) &&
		slices.ContainsFunc(status.OfType(mgm.Data), func(n mgm.Node) bool { return n.State == mgm.Started })
}

// globalStatus returns the counters that describe the server's connections.
func globalStatus(ctx context.Context, db *sql.DB) (map[string]int, error) {
	rows, err := sqlrow.Query(ctx, db, "SHOW GLOBAL STATUS WHERE Variable_name IN "+
		"('Ndb_cluster_node_id', 'Ndb_number_of_ready_data_nodes', 'Ndb_metadata_excluded_count', 'Threads_connected')")
	status := map[string]int{}
	for _, r := range rows {
		status[r["variable_name"]] = max(0, r.Number("value"))
	}
	return status, err
}

// Tend observes the data nodes, and exchanges the objects that NDB does not distribute.
func (s *sqlNode) Tend(ctx context.Context) error {
	db, err := s.db()
	if err != nil {
		return err
	}
	err = s.renewDrain()
	s.findArbitrator(ctx, db)
	s.findFullNode(ctx, db)
	if s.diskData.check(ctx, db) {
		_ = removeIfExists(s.path(fullSpaceAcceptedFile)) // the next check tries again
	}
	s.findMiscountedTable(ctx, db)
	if v, err := s.placedSnapshot(); err == nil && s.arbitrator.Load() != nil { // ndbinfo answers
		s.maxRows.check(ctx, db, v.topology)
	}
	s.forgetRepairedAttempt(ctx, db)
	s.shareObjects(ctx, db)
	return err
}

// findArbitrator reads the arbitrator's ID from ndbinfo, because only the data nodes know it.
func (s *sqlNode) findArbitrator(ctx context.Context, db *sql.DB) {
	ctx, cancel := context.WithTimeout(ctx, selectTimeout)
	defer cancel()
	// Without the cast, the view's collation conflicts with that of the connection.
	const query = "SELECT MIN(IF(CAST(arb_connected AS BINARY) = 'Yes', arbitrator, 0)) FROM ndbinfo.membership"
	var arbitrator *int // stays nil without an answer
	_ = db.QueryRowContext(ctx, query).Scan(&arbitrator)
	s.arbitrator.Store(arbitrator)
}

// findFullNode looks for a data node whose DataMemory is used up, except for the reserve for
// restarts. No node is reported as unhealthy for that, which would block a rollout that fixes it.
func (s *sqlNode) findFullNode(ctx context.Context, db *sql.DB) {
	ctx, cancel := context.WithTimeout(ctx, selectTimeout)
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

func (s *sqlNode) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	switch op {
	case model.OpConfigure:
		return s.configureClient(ctx, args)
	case model.OpPreflight:
		return s.preflight(ctx, s, args, s.checkOptions)
	case model.OpVerify:
		return model.Result{}, s.awaitPool(ctx)
	case model.OpDrain:
		return s.drain(ctx)
	case model.OpUndrain:
		return model.Result{}, removeIfExists(s.path(drainedFile))
	case model.OpRedistribute:
		return s.redistribute(ctx)
	case model.OpClone:
		return s.preserveFiles()
	}
	return model.Result{}, s.unsupported(op)
}

// Stop only checks that the server may stop. The unit's signal then stops it cleanly.
func (s *sqlNode) Stop(ctx context.Context) error { return s.checkSchemaChanges(ctx) }

var changesSchema = regexp.MustCompile(`(?i)^\s*(ALTER|CREATE|DROP|RENAME|TRUNCATE|OPTIMIZE)\s`)

// checkSchemaChanges refuses to interrupt a schema change. One on another SQL node counts too,
// because it can wait for two minutes and fail if this server starts in the meantime.
func (s *sqlNode) checkSchemaChanges(ctx context.Context) error {
	db, err := s.db()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	// Errors mean no blocker: the server is down or hung.
	if changing, _ := sqlrow.FindStatement(ctx, db, func(s sqlrow.Session) bool {
		return s.Command == "Query" && changesSchema.MatchString(s.Statement)
	}); changing != nil {
		return blocked(fmt.Sprintf("session %d is changing the schema", changing.ID))
	}
	if locked, _ := sqlobjects.IsSchemaLocked(ctx, db); locked {
		return blocked("another SQL node is changing the schema")
	}
	return nil
}

// adoption describes an SQL node that was running before the cluster had a topology.
func (s *sqlNode) adoption(ctx context.Context, db *sql.DB, id int) *model.Adoption {
	a := &model.Adoption{Changes: []string{"the definitions of any triggers, views, routines, events and local " +
		"accounts will be kept in the NDB table mysql." + sqlobjects.TableName + ", for new SQL nodes"}}
	if id == 0 {
		a.Wrong = append(a.Wrong, "mysqld is not connected to an NDB cluster")
	}
	var dir string
	var port int
	err := db.QueryRowContext(ctx, "SELECT @@datadir, @@port").Scan(&dir, &port)
	if err == nil && port != portOf(s.cfg.Bind()) {
		a.Wrong = append(a.Wrong, fmt.Sprintf("mysqld listens on port %d; put that port in the service's address", port))
	}
	if err == nil && !sameDir(dir, s.dataDir()) {
		a.Wrong = append(a.Wrong, fmt.Sprintf("mysqld keeps its data in %s; set data_dir to that directory", dir))
	}
	if s.cfg.Extra[keyConfigFile] == "" {
		a.Changes = append(a.Changes, "after its next restart mysqld will no longer read my.cnf, and will "+
			"listen only on "+s.cfg.Bind()+"; set config_file to that file to keep its options and addresses")
	}
	return a
}

var _ dbhooks.Stopper = (*sqlNode)(nil)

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
