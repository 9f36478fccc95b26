package ndb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/mgm"
)

// NDB cannot keep a second copy of its data, so a restore never replaces a table: it needs a cluster
// without any. Single user mode keeps clients out during the load. For as long as that mode lasts,
// every table is therefore the restore's own, and may be dropped if the load has to be repeated.

// loadFile records how far the latest restore on this node has come.
const loadFile = "ferryman-load.json"

type loadRecord struct {
	Restore uint64    `json:"restore"`
	Phase   loadPhase `json:"phase"`
	// API is the node ID that single user mode admits.
	API int `json:"api"`
	// Failure is why the load failed, once its tables have been dropped.
	Failure string `json:"failure,omitempty"`
}

type loadPhase string

const (
	loadEntering loadPhase = "entering" // single user mode may have begun; nothing has been loaded
	loadRunning  loadPhase = "running"  // the cluster had no tables when that mode began
	loadLeaving  loadPhase = "leaving"  // the load is complete or undone
	loadFinished loadPhase = "finished"
)

// load is a restore into the running cluster.
type load struct {
	loader
	record loadRecord
	files  backupFiles
	v      snapshot
	client *mgm.Client
	status mgm.Status
}

func (d *dataNode) newLoad(ctx context.Context, job dbhooks.BackupJob) (*load, error) {
	l := &load{loader: loader{service: d.service, job: job}}
	var err error
	if l.files, err = readBackup(job.Dir); err != nil {
		return nil, err
	}
	if l.v, err = d.placedSnapshot(); err != nil {
		return nil, err
	}
	if err := cmp.Or(d.readRecord(loadFile, &l.record), d.writeOptions(nil)); err != nil {
		return nil, err
	}
	if l.record.Restore != job.Restore {
		l.record = loadRecord{Restore: job.Restore}
	}
	if l.status, err = d.clusterStatus(ctx, l.v.managementAddrs(), l.v.self.ID); err != nil {
		return nil, err
	}
	if !l.anyDataNodeIs(mgm.Started) && !l.anyDataNodeIs(mgm.SingleUser) {
		return nil, errors.New("no data node is running")
	}
	l.job.Home = cmp.Or(job.Home, l.v.launch.Home)
	l.connect = connectArgs(d.defaultsFlag(), l.v.connectString(), l.record.API)
	l.client, err = d.patientClient(l.status.Server)
	return l, err
}

func (l *load) anyDataNodeIs(state mgm.State) bool {
	return slices.ContainsFunc(l.status.OfType(mgm.Data), func(n mgm.Node) bool { return n.State == state })
}

func (l *load) enter(phase loadPhase) error {
	l.record.Phase = phase
	return l.writeRecord(loadFile, l.record)
}

// check returns an error if the backup cannot be loaded. It changes nothing.
func (l *load) check(ctx context.Context) error {
	for _, name := range []string{"ndb_restore", "ndb_show_tables", "ndb_drop_table"} {
		if _, err := l.tool(l.job.Home, name); err != nil {
			return fmt.Errorf("%w: a restore needs NDB's program %s: %w", ferryman.ErrInvalid, name, err)
		}
	}
	if l.anyDataNodeIs(mgm.SingleUser) {
		return fmt.Errorf("%w: the cluster is in single user mode; run EXIT SINGLE USER MODE in ndb_mgm, and drop "+
			"any tables that an interrupted restore has left, because they are incomplete", ferryman.ErrInvalid)
	}
	d, err := l.dictionary(ctx)
	if err != nil {
		return err
	}
	if why := whyNotEmpty(d); why != "" {
		return fmt.Errorf("%w: %s", ferryman.ErrInvalid, why)
	}
	// An SQL node can hang at its start if ndb_restore has created these tables instead.
	if name := d.missingSystemTable(); name != "" && len(l.v.topology.OfRole(RoleSQL)) > 0 {
		return fmt.Errorf("the SQL nodes have not created the system table %s yet; at least one must be running", name)
	}
	_, capacity, err := memoryOfOneCopy(ctx, l.client, l.status)
	if err == nil && l.files.Memory > capacity {
		err = fmt.Errorf("%w: the backup's data used %s of DataMemory, but the node groups have %s in total; "+
			"raise DataMemory", ferryman.ErrInvalid, l.files.Memory.Human(), capacity.Human())
	}
	return err
}

func whyNotEmpty(d dictionary) string {
	tables := d.userTables()
	if len(tables) == 0 {
		return ""
	}
	var names []string
	for _, table := range tables[:min(len(tables), 3)] {
		names = append(names, table.String())
	}
	if more := len(tables) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return fmt.Sprintf("a restore of NDB replaces no data, and the cluster has tables (%s); take a backup and "+
		"drop them, or fetch single tables with `ferryman restore --into`", strings.Join(names, ", "))
}

// InstallSnapshot implements dbhooks.Snapshotter. It loads the backup into the running cluster.
func (d *dataNode) InstallSnapshot(ctx context.Context, job dbhooks.BackupJob) (setAside string, err error) {
	l, err := d.newLoad(ctx, job)
	for err == nil && l.record.Phase != loadFinished {
		err = l.advance(ctx)
	}
	if err == nil && l.record.Failure != "" {
		err = fmt.Errorf("%w: %s", ferryman.ErrInvalid, l.record.Failure)
	}
	return "", err
}

// advance completes the current phase. Each can be repeated after an interruption.
func (l *load) advance(ctx context.Context) (err error) {
	if l.status, err = l.client.Status(ctx); err != nil {
		return err
	}
	switch l.record.Phase {
	case loadEntering:
		return l.excludeClients(ctx)
	case loadRunning:
		return l.loadOrUndo(ctx)
	case loadLeaving:
		if l.anyDataNodeIs(mgm.SingleUser) {
			err = l.client.ExitSingleUser(ctx)
		}
		if err != nil {
			return fmt.Errorf("cannot leave single user mode: %w", err)
		}
		return l.enter(loadFinished)
	}
	if err := l.check(ctx); err != nil {
		return err
	}
	if l.record.API, err = l.freeSlot(ctx); err != nil {
		return err
	}
	l.connect = connectArgs(l.defaultsFlag(), l.v.connectString(), l.record.API)
	return l.enter(loadEntering)
}

// freeSlot returns the highest API node ID that any host may use. Other clients get the lowest.
func (l *load) freeSlot(ctx context.Context) (int, error) {
	config, err := l.client.Config(ctx)
	if err != nil {
		return 0, err
	}
	for _, n := range slices.Backward(l.status.OfType(mgm.API)) {
		_, placed := l.v.topology.ByID(n.ID)
		if n.State == mgm.NoContact && !placed && config.Nodes[n.ID]["hostname"] == "" {
			return n.ID, nil
		}
	}
	return 0, errors.New("ndb_restore needs a free [api] slot without a HostName")
}

func (l *load) excludeClients(ctx context.Context) error {
	if !l.anyDataNodeIs(mgm.SingleUser) {
		if err := l.client.EnterSingleUser(ctx, l.record.API); err != nil {
			return fmt.Errorf("cannot enter single user mode: %w", err)
		}
	}
	d, err := l.dictionary(ctx)
	if err != nil {
		return err
	}
	if l.record.Failure = whyNotEmpty(d); l.record.Failure != "" { // a client was faster
		return l.enter(loadLeaving)
	}
	return l.enter(loadRunning)
}

func (l *load) loadOrUndo(ctx context.Context) error {
	d, err := l.dictionary(ctx)
	if err != nil {
		return err
	}
	if len(d.userTables()) > 0 {
		if err := l.undo(ctx); err != nil || l.record.Phase != loadRunning {
			return err
		}
	}
	if !l.anyDataNodeIs(mgm.SingleUser) {
		return l.enter(loadEntering)
	}
	var options []string
	if d.has("LogfileGroup") { // DROP DATABASE leaves it and the tablespaces, as does an earlier attempt
		options = append(options, "--no-restore-disk-objects")
	}
	if failure := l.load(ctx, l.files, options...); failure != nil {
		if err := l.undo(ctx); err != nil || l.record.Phase != loadRunning {
			return errors.Join(failure, err)
		}
		l.record.Failure = "the load failed and was undone: " + failure.Error()
	}
	return l.enter(loadLeaving)
}

// undo drops the tables of an unfinished load. It gives the restore up instead if single user mode
// has ended, as after a restart of the cluster, because clients may have written since.
func (l *load) undo(ctx context.Context) (err error) {
	if l.status, err = l.client.Status(ctx); err != nil {
		return err
	}
	switch {
	case l.anyDataNodeIs(mgm.SingleUser):
		return l.drop(ctx, l.files)
	case !l.anyDataNodeIs(mgm.Started):
		return errors.New("no data node is running")
	}
	l.record.Failure = "single user mode ended during the load, so the cluster's tables are incomplete; " +
		"drop them and restore again"
	return l.enter(loadFinished)
}
