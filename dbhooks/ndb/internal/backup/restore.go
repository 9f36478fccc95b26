package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/datanode"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/wait"
	"ferryman/model"
)

// NDB cannot keep a second copy of its data, so a restore never replaces a table: it needs a
// cluster without any. Single user mode keeps clients out during the load. For as long as that mode
// lasts, every table is the restore's own, and may be dropped if the load has to be repeated.

// Restorer verifies backups, and loads them into the cluster.
type Restorer struct {
	*datanode.Node
	Memory *datanode.MemoryCheck
}

// LoadFile records how far the latest restore on this node has come.
const LoadFile = "ferryman-load.json"

type LoadRecord struct {
	Restore uint64    `json:"restore"`
	Phase   LoadPhase `json:"phase"`
	// API is the node ID that single user mode admits.
	API int `json:"api"`
	// Failure is why the load failed, once its tables have been dropped.
	Failure string `json:"failure,omitempty"`
	// Partial reports that the load failed, and that its tables could not be dropped.
	Partial bool `json:"partial,omitempty"`
}

type LoadPhase string

const (
	LoadEntering LoadPhase = "entering" // single user mode may have begun; nothing has been loaded
	LoadRunning  LoadPhase = "running"  // the cluster had no tables when that mode began
	LoadLeaving  LoadPhase = "leaving"  // the load is complete or undone
	LoadFinished LoadPhase = "finished"
)

// access describes which API nodes the data nodes admit. Each node enters and leaves single user
// mode by itself.
type access string

const (
	accessOpen      access = "admit all clients"
	accessExclusive access = "are in single user mode"
	accessMixed     access = "are partly in single user mode"
)

// accessPatience is how long a management node may take to show a change of single user mode.
const accessPatience = 15 * time.Second

// load is a restore into the running cluster.
type load struct {
	loader
	record LoadRecord
	files  backupFiles
	v      local.Snapshot
	client *mgm.Client
	status mgm.Status
	access access
}

func (d *Restorer) NewLoad(ctx context.Context, job dbhooks.BackupJob) (*load, error) {
	l := &load{Service: d.Service, job: job}
	var err error
	if l.v, err = d.PlacedSnapshot(); err != nil {
		return nil, err
	}
	if err := cmp.Or(d.ReadRecord(LoadFile, &l.record), d.WriteOptions(nil)); err != nil {
		return nil, err
	}
	if l.record.Restore != job.Restore {
		l.record = LoadRecord{Restore: job.Restore}
	}
	l.job.Home = cmp.Or(job.Home, l.v.Launch.Home)
	l.connect = connectArgs(d.DefaultsFlag(), l.v.ConnectString(), l.record.API)
	return l, l.observe(ctx)
}

// observe updates l.status and l.access. It fails if no data node is seen to be running.
func (l *load) observe(ctx context.Context) (err error) {
	if l.status, err = l.Cluster.Status(ctx, l.v.ManagementAddrs(), l.v.Self.ID); err != nil {
		return err
	}
	switch open, exclusive := l.anyDataNodeIs(mgm.Started), l.anyDataNodeIs(mgm.SingleUser); {
	case open && exclusive:
		l.access = accessMixed
	case open:
		l.access = accessOpen
	case exclusive:
		l.access = accessExclusive
	default:
		return errors.New("no data node is running, or no management node has contact with one")
	}
	l.client, err = l.Cluster.PatientClient(l.status.Server)
	return err
}

func (l *load) anyDataNodeIs(state mgm.State) bool {
	return slices.ContainsFunc(l.status.OfType(mgm.Data), func(n mgm.Node) bool { return n.State == state })
}

// setAccess enters or leaves single user mode, and waits to see it: the replies prove nothing.
func (l *load) setAccess(ctx context.Context, want access) (err error) {
	switch {
	case l.access == want:
		return nil
	case want == accessOpen:
		err = l.client.ExitSingleUser(ctx)
	default:
		if err = l.setAccess(ctx, accessOpen); err == nil { // an earlier attempt may have reached some nodes
			err = l.client.EnterSingleUser(ctx, l.record.API)
		}
	}
	if err == nil {
		err = l.awaitAccess(ctx, want)
	}
	if err != nil {
		return fmt.Errorf("cannot enter or leave single user mode: %w", err)
	}
	return nil
}

// awaitAccess polls despite errors, because data nodes are shown as shutting down on their way into
// single user mode.
func (l *load) awaitAccess(ctx context.Context, want access) error {
	for deadline := time.Now().Add(accessPatience); ; {
		err := l.observe(ctx)
		if err == nil && l.access != want {
			err = fmt.Errorf("the data nodes %s", l.access)
		} else if err == nil && want == accessExclusive && l.anyDataNodeIs(mgm.ShuttingDown) {
			err = fmt.Errorf("the data nodes %s", accessMixed)
		}
		if err == nil || time.Now().After(deadline) || !wait.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

func (l *load) enter(phase LoadPhase) error {
	l.record.Phase = phase
	return l.WriteRecord(LoadFile, l.record)
}

// BeforeDownload fails if a backup would leave this host's data node no room for its checkpoints,
// or if a restore is certain to be refused.
func (d *Restorer) BeforeDownload(ctx context.Context, job dbhooks.BackupJob) error {
	need := job.Backup.Size + model.Bytes(d.Seen.Load().Memory.DataUsed) + workdir.MinFreeSpace
	if disk := workdir.DiskOf(job.Dir); disk != nil && disk.Free < need {
		return fmt.Errorf("the backup and the data node's checkpoints need %s in %s, but only %s are free",
			need.Human(), disk.Path, disk.Free.Human())
	}
	if job.Restore == 0 {
		return nil
	}
	// Remove the old record: a recreated cluster can reuse the number of an earlier restore.
	if err := workdir.RemoveIfExists(d.Path(LoadFile)); err != nil {
		return err
	}
	l, err := d.NewLoad(ctx, job)
	if err != nil {
		return err
	}
	return l.checkCluster(ctx)
}

// checkCluster returns an error if no backup can be loaded now. It changes nothing.
func (l *load) checkCluster(ctx context.Context) error {
	for _, name := range []string{"ndb_restore", "ndb_show_tables", "ndb_drop_table"} {
		if _, err := l.Programs.Tool(l.job.Home, name); err != nil {
			return fmt.Errorf("%w: a restore needs NDB's program %s: %w", model.ErrInvalid, name, err)
		}
	}
	if l.access != accessOpen {
		return fmt.Errorf("%w: the cluster is in single user mode; run EXIT SINGLE USER MODE in ndb_mgm, and drop "+
			"any tables that an interrupted restore has left, because they are incomplete", model.ErrInvalid)
	}
	d, err := l.Dictionary(ctx)
	if err != nil {
		return err
	}
	if why := whyNotEmpty(d); why != "" {
		return fmt.Errorf("%w: %s", model.ErrInvalid, why)
	}
	// The SQL nodes must create their system tables first. If ndb_restore creates them, an SQL node
	// can hang at its start.
	if name := d.MissingSystemTable(); name != "" && len(l.v.Topology.OfRole(product.RoleSQL)) > 0 {
		return fmt.Errorf("the SQL nodes have not created the system table %s yet; at least one must be running", name)
	}
	return nil
}

// checkCapacity fails if the backup's data cannot fit.
func (l *load) checkCapacity(ctx context.Context) error {
	_, capacity, err := memoryOfOneCopy(ctx, l.client, l.status)
	if err == nil && l.files.Memory > capacity {
		err = fmt.Errorf("%w: the backup's data used %s of DataMemory, but the node groups have %s in total; "+
			"raise DataMemory until they have %s", model.ErrInvalid, l.files.Memory.Human(), capacity.Human(),
			l.files.memoryToLoad().Human())
	}
	return err
}

func whyNotEmpty(d ndbinfo.Dictionary) string {
	tables := d.UserTables()
	if len(tables) == 0 {
		return ""
	}
	var names []string
	for _, table := range tables {
		names = append(names, table.String())
	}
	return fmt.Sprintf("a restore of NDB replaces no data, and the cluster has tables (%s); drop them "+
		"first, or fetch single tables with `ferryman restore --into`", local.FirstFew(names))
}

// InstallSnapshot implements dbhooks.Snapshotter. It loads the backup into the running cluster.
func (d *Restorer) InstallSnapshot(ctx context.Context, job dbhooks.BackupJob) (setAside string, err error) {
	l, err := d.NewLoad(ctx, job)
	if err == nil {
		l.files, err = ReadBackup(job.Dir)
	}
	for err == nil && l.record.Phase != LoadFinished {
		err = l.advance(ctx)
	}
	switch {
	case err != nil:
	case l.record.Partial:
		err = fmt.Errorf("%w: %w", model.ErrInvalid, errAccessChanged)
	case l.record.Failure != "":
		err = fmt.Errorf("%w: %s", model.ErrInvalid, l.record.Failure)
	}
	return "", err
}

// advance completes the current phase. Each can be repeated after an interruption.
func (l *load) advance(ctx context.Context) error {
	if err := l.observe(ctx); err != nil {
		return err
	}
	switch l.record.Phase {
	case LoadEntering:
		return l.excludeClients(ctx)
	case LoadRunning:
		return l.loadOrUndo(ctx)
	case LoadLeaving:
		if err := l.setAccess(ctx, accessOpen); err != nil {
			return err
		}
		if err := l.restoreQuotas(ctx); err != nil {
			return err
		}
		return l.enter(LoadFinished)
	}
	return l.begin(ctx)
}

func (l *load) begin(ctx context.Context) (err error) {
	if l.anyDataNodeIs(mgm.Starting) { // it could not finish in single user mode
		return errors.New("a data node is starting; the restore can begin once it has started")
	}
	if err := l.checkCluster(ctx); err != nil {
		return err
	}
	if err := l.checkCapacity(ctx); err != nil {
		return err
	}
	if l.record.API, err = l.freeSlot(ctx); err != nil {
		return err
	}
	l.connect = connectArgs(l.DefaultsFlag(), l.v.ConnectString(), l.record.API)
	return l.enter(LoadEntering)
}

// freeSlot returns the highest active API node ID that is free and has no HostName; other clients
// take the lowest.
func (l *load) freeSlot(ctx context.Context) (int, error) {
	config, err := l.client.Config(ctx)
	if err != nil {
		return 0, err
	}
	for _, n := range slices.Backward(l.status.OfType(mgm.API)) {
		_, placed := l.v.Topology.ByID(n.ID)
		if n.State == mgm.NoContact && !placed && config.Active(n.ID) && config.Nodes[n.ID]["hostname"] == "" {
			return n.ID, nil
		}
	}
	return 0, errors.New("ndb_restore needs a free [api] slot without a HostName")
}

func (l *load) excludeClients(ctx context.Context) error {
	if err := l.setAccess(ctx, accessExclusive); err != nil {
		return err
	}
	d, err := l.Dictionary(ctx)
	if err != nil {
		return err
	}
	// A client may have created a table before single user mode began.
	if l.record.Failure = whyNotEmpty(d); l.record.Failure != "" {
		return l.enter(LoadLeaving)
	}
	return l.enter(LoadRunning)
}

var errAccessChanged = fmt.Errorf("single user mode ended during the load, so %w; drop them and restore again",
	dbhooks.ErrPartlyRestored)

// checkExclusive fails with errAccessChanged if clients may have used the tables, as they can after
// a restart of the cluster.
func (l *load) checkExclusive(ctx context.Context) error {
	err := l.observe(ctx)
	if err == nil && l.access != accessExclusive {
		err = errAccessChanged
	}
	return err
}

func (l *load) loadOrUndo(ctx context.Context) error {
	d, err := l.undo(ctx) // an earlier attempt
	if err == nil {
		var options []string
		if d.Has("LogfileGroup") { // DROP DATABASE leaves it and the tablespaces, as does undo
			options = append(options, "--no-restore-disk-objects")
		}
		if failure := l.load(ctx, l.files, l.checkExclusive, options...); failure != nil {
			l.record.Failure = "the load failed and was undone: " + failure.Error()
			if _, err = l.undo(ctx); err != nil {
				err = fmt.Errorf("%w; the load cannot be undone yet: %w", failure, err)
			}
		} else {
			err = l.tryObjects(ctx)
		}
	}
	if l.record.Partial = errors.Is(err, errAccessChanged); err != nil && !l.record.Partial {
		return err
	}
	return l.enter(LoadLeaving)
}

// tryObjects runs loadObjects. A failure only leaves a note, because the rows are worth more.
func (l *load) tryObjects(ctx context.Context) error {
	if len(l.v.Topology.OfRole(product.RoleSQL)) == 0 {
		return nil
	}
	failure := l.loadObjects(ctx, l.files)
	if failure == nil {
		return nil
	}
	d, err := l.Dictionary(ctx)
	if err == nil {
		err = l.Drop(ctx, l.files, d.RestoredObjects())
	}
	if err != nil {
		return errors.Join(failure, err)
	}
	return l.addNote(fmt.Sprintf("the restore loaded only the tables (%v); create the accounts, views, routines and "+
		"triggers yourself", failure))
}

// undo drops the tables of an unfinished load, and returns the dictionary from before the drop.
func (l *load) undo(ctx context.Context) (ndbinfo.Dictionary, error) {
	d, err := l.Dictionary(ctx)
	if err == nil {
		err = l.checkExclusive(ctx) // after the list was made, so that it has no client's table
	}
	if err != nil {
		return nil, err
	}
	return d, l.Drop(ctx, l.files, d)
}
