package ndb

import (
	"cmp"
	"context"
	"errors"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/handback"
	"ferryman/dbhooks/ndb/internal/backup"
	"ferryman/dbhooks/ndb/internal/datanode"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/model"
)

// dataNode is the engine of ndbd and ndbmtd. Its embedded components implement the interfaces.
type dataNode struct {
	*datanode.Node
	*datanode.FailureHistory
	*datanode.Starter
	*datanode.PartialStarter
	*datanode.Stopper
	*datanode.Monitor
	*backup.Creator
	*backup.Restorer

	memory     *datanode.MemoryCheck
	space      *datanode.SpaceCheck
	dirs       *datanode.DirCheck
	host       *datanode.HostCheck
	rebuilder  *datanode.Rebuilder
	configurer *datanode.Configurer
	copyLocks  *datanode.LockFinder
}

// A method that two embedded components had in common would silently be lost.
var _ interface {
	dbhooks.BackupServer
	dbhooks.ClusterStopper
	dbhooks.Diagnoser
	dbhooks.ShutdownChecker
	dbhooks.Snapshotter
	dbhooks.Stopper
	dbhooks.Tender
	handback.Engine
	Shutdown(context.Context) error
	BeforeDownload(context.Context, dbhooks.BackupJob) error
	PartialStart(context.Context, func(absent string, saved time.Time) bool) error
} = (*dataNode)(nil)

func newDataNode(common *local.Service) *dataNode {
	base := &datanode.Node{Service: common}
	d := &dataNode{Node: base}
	d.memory = &datanode.MemoryCheck{Node: base}
	d.space = &datanode.SpaceCheck{Node: base}
	d.dirs = &datanode.DirCheck{Node: base}
	d.host = &datanode.HostCheck{Node: base, Space: d.space, Dirs: d.dirs, Memory: d.memory}
	d.FailureHistory = &datanode.FailureHistory{Node: base, Dirs: d.dirs}
	d.rebuilder = &datanode.Rebuilder{Node: base, Exits: d.FailureHistory, Space: d.space, Host: d.host, Dirs: d.dirs}
	d.Starter = &datanode.Starter{Node: base, Exits: d.FailureHistory, Rebuilder: d.rebuilder}
	d.PartialStarter = &datanode.PartialStarter{Node: base}
	d.configurer = &datanode.Configurer{Node: base, Memory: d.memory, Space: d.space}
	d.Stopper = &datanode.Stopper{Node: base, Host: d.host, Dirs: d.dirs, Space: d.space}
	d.copyLocks = &datanode.LockFinder{Node: base}
	d.Monitor = &datanode.Monitor{
		Node: base, Exits: d.FailureHistory, Memory: d.memory, Space: d.space,
		Rebuilder: d.rebuilder, CopyLocks: d.copyLocks, Stopper: d.Stopper,
	}
	d.Creator = &backup.Creator{Node: base}
	d.Restorer = &backup.Restorer{Node: base, Memory: d.memory}
	d.memory.HostMemory, d.dirs.Sandbox, d.dirs.ListFiles = datanode.HostMemory, datanode.ReadSandbox, d.dirs.ShowFiles
	return d
}

// SnapshotTraits implements dbhooks.Snapshotter.
func (d *dataNode) SnapshotTraits() (model.BackupTraits, bool) {
	return model.BackupTraits{NotDuringUpgrade: true, NeedsEmpty: true}, true
}

func (d *dataNode) Traits() model.Traits { return d.CommonTraits(model.OpClone, model.OpVerify) }

// Tend implements dbhooks.Tender.
func (d *dataNode) Tend(ctx context.Context) error {
	return errors.Join(d.RenewCertificate(), d.Monitor.Tend(ctx))
}

func (d *dataNode) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	switch op {
	case model.OpConfigure:
		return d.configurer.Configure(ctx, args)
	case model.OpPreflight:
		if v, err := d.Snapshot(); err == nil && v.Self.ID == 0 && !v.Running() {
			return d.host.CheckSpare(ctx, v, args)
		}
		return d.Preflight(ctx, d, args, func(ctx context.Context, v local.Snapshot, home string, parameters map[string]string) error {
			return cmp.Or(d.host.Check(ctx, v, home, parameters), d.CheckTTL(ctx, v, args.Version))
		}, nil)
	case model.OpVerify:
		return model.Result{}, d.configurer.Verify(ctx)
	case model.OpClone:
		return d.rebuilder.PreserveFiles(ctx, args.Force)
	}
	return model.Result{}, d.Unsupported(op)
}
