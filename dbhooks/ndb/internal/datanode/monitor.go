package datanode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// Monitor observes a data node.
type Monitor struct {
	*Node
	Exits     *FailureHistory
	Memory    *MemoryCheck
	Space     *SpaceCheck
	Rebuilder *Rebuilder
	CopyLocks *LockFinder
	Stopper   *Stopper

	paths PathCheck
	start startMeter
}

// RestoreNotesFile lists what a restore on this node has left out.
const RestoreNotesFile = "ferryman-restore-notes.json"

// memoryRefresh is how often the use of DataMemory is queried. NDB logs each report.
const memoryRefresh = time.Minute

func (d *Monitor) Status(ctx context.Context) (model.Instance, error) {
	v, err := d.StatusSnapshot()
	if err != nil {
		return model.Instance{}, err
	}
	id := d.ID(v)
	if id == 0 && v.Running() {
		id = d.IDInConfig(ctx, v)
	}
	in := model.Instance{
		PID: v.Process.PID, Group: v.Self.Group, Initialised: d.HasData(v, id), SetAside: d.Preserved(v, id),
		Detail: &model.Detail{Node: &model.NodeDetail{}, Disk: workdir.DiskOf(d.FileSystemParent(v))}, TLS: d.Certs.Status(v),
	}
	in.Warnings = slices.Concat(d.Exits.Failures(v, id).Warnings(v, workdir.Exists(d.Path(CopyingFile))),
		d.Memory.Warnings(v), d.Space.Warnings(in.Detail.Disk), d.Notes(RestoreNotesFile))
	in.Advice = slices.DeleteFunc([]string{d.Memory.pageBufferAdvice(v), d.Seen.Load().Unpurged}, func(text string) bool { return text == "" })
	if v.Topology == nil {
		in.Fits = d.Memory.fits(in.Detail.Disk)
	}
	if !v.Running() {
		in.Reason, in.LastError = "the data node is not running", d.Exits.WhyExited(v, id)
		if why := d.Rebuilder.WhyUnusable(v, id); why != "" {
			in.Diverged, in.Reason = true, why
		}
		if why := workdir.WhyFull(in.Detail.Disk); why != "" { // NDB could not write its error log either
			in.Diverged, in.Reason = false, why
		}
		return in, nil
	}
	in.Running, in.Version, in.Membership = true, v.Launch.Version, d.Membership(v)
	in.Membership.ID = id
	status, err := d.Cluster.Status(ctx, d.ManagementAddrs(v), id)
	if v.Topology == nil {
		var served mgm.Config
		in.Adoption, served = d.adoption(ctx, v, id)
		in.Initialised, status = true, status.WithoutInactive(served)
	}
	if err != nil {
		local.SetUnobservable(&in, fmt.Errorf("the data node's process is running, but its state is unknown: %w", err))
		return in, nil
	}
	d.describe(&in, v, status)
	return in, nil
}

// describe adds the running data node's state, as a management node reports it, to in.
func (d *Monitor) describe(in *model.Instance, v local.Snapshot, status mgm.Status) {
	id := in.Membership.ID
	node, _ := status.Node(id)
	in.Membership.Connected, in.Detail.Node.State = cluster.ConnectedIDs(status), string(node.State)
	if !cluster.HasContact(status, id) {
		local.SetUnobservable(in, errors.New("the data node's process is running, but no management node has "+
			"contact with it; it may be connecting, hung or partitioned"))
		return
	}
	in.Version = cmp.Or(in.Version, d.Product.FormatVersion(node.Version))
	in.Warnings = slices.Concat(in.Warnings, d.paths.Observe(status, id, time.Now()), d.CopyLocks.observeCopy(status, id))
	DescribePartialStart(in, v, status)
	if v.Topology == nil && node.Group != mgm.NoGroup {
		in.Group = strconv.Itoa(node.Group)
	}
	switch node.State {
	case mgm.Started:
		in.Healthy, in.Streaming, in.Initialised = true, node.Group != mgm.NoGroup, true
		in.Blockers, in.CannotClone = d.Stopper.Blockers(v, status, id), d.Rebuilder.WhyCannotClone(v)
		if disk := in.Detail.Disk; disk != nil && disk.Free < workdir.MinFreeSpace {
			in.Blockers = append(in.Blockers, fmt.Sprintf("%s has less than the %s of free disk space that a data node restart needs",
				disk.Path, workdir.MinFreeSpace.Human()))
		}
		memory := d.Seen.Load().Memory
		in.Detail.Node.MemoryUsed = model.Bytes(memory.DataUsed)
		in.Detail.Node.MemoryTotal = model.Bytes(memory.DataTotal)
	case mgm.Starting:
		in.Detail.Node.StartPhase = &node.StartPhase
		in.Work = d.start.progress(v.Process.PID, node.StartPhase)
		in.Reason = "the data node " + in.Work.What + "; schema changes fail until it has started"
	case mgm.SingleUser:
		in.Streaming, in.Reason = true, "the cluster is in single user mode"
		in.Blockers = []string{in.Reason + "; run EXIT SINGLE USER MODE in ndb_mgm"}
	case mgm.NotStarted:
		in.Reason = fmt.Sprintf("the data node is waiting for a START command; if this persists, run %d START in ndb_mgm", id)
	default:
		in.Reason = "the data node is " + string(node.State)
	}
}

// startFiles are the files that apply only until the node has started.
var startFiles = []string{CopyingFile, FailuresFile, local.ConsentFile}

// Tend diagnoses a stuck start, records that the node has a complete copy, and refreshes its use of
// memory and disk space.
func (d *Monitor) Tend(ctx context.Context) error {
	v, err := d.Snapshot()
	if err != nil || !v.Running() || v.Self.ID == 0 {
		return err
	}
	d.paths.Probe(ctx, v, time.Now())
	d.CopyLocks.findLockHolder(ctx, v, time.Now())
	seen := d.Seen.Load()
	due := time.Since(seen.Asked) >= memoryRefresh
	if !due && !slices.ContainsFunc(startFiles, func(name string) bool { return workdir.Exists(d.Path(name)) }) {
		return nil
	}
	id := d.ID(v)
	status, err := d.Cluster.Status(ctx, v.ManagementAddrs(), id)
	if node, _ := status.Node(id); err != nil || node.State != mgm.Started {
		return nil // Status reports it
	}
	for _, name := range startFiles {
		if err := workdir.RemoveIfExists(d.Path(name)); err != nil {
			return err
		}
	}
	client, err := d.Cluster.PatientClient(status.Server)
	if err != nil {
		return err
	}
	usage, err := client.Memory(ctx, id)
	seen.Size, seen.Unwritten = files.SizeOf(d.FileSystem(v, id)), UnwrittenSize(d.FileSystem(v, id))
	seen.Asked, seen.Kills = time.Now(), proc.OOMKills()
	if len(usage) == 1 {
		seen.Memory = usage[0]
	}
	if advice, err := d.purgeAdvice(ctx, v); err == nil { // the next round tries again
		seen.Unpurged = advice
	}
	d.Seen.Store(seen)
	return err
}

// adoption describes a data node that was running before the cluster had a topology. It also
// returns the served configuration, which is empty if no management node is reachable.
func (d *Monitor) adoption(ctx context.Context, v local.Snapshot, id int) (*model.Adoption, mgm.Config) {
	a := &model.Adoption{}
	if id == 0 {
		a.Wrong = append(a.Wrong, fmt.Sprintf("cannot determine the data node's ID; use its HostName in the "+
			"service's address, give each data node a DataDir of its own, and set data_dir (%s) to it", d.Cfg.Dir))
	}
	if err := d.Programs.CheckTools(v.Launch.Home); err != nil {
		a.Wrong = append(a.Wrong, err.Error())
	}
	served, err := d.Cluster.ConfigAt(ctx, d.ManagementAddrs(v)...)
	if err != nil {
		a.Wrong = append(a.Wrong, "no management node is reachable; set `connect` in agent.yaml to the "+
			"host:port of a management node")
	} else if id != 0 && !cluster.HasNodeAt(served, id, d.Cfg.Address) {
		a.Wrong = append(a.Wrong, fmt.Sprintf("data node %d has HostName=%s; use exactly that host in the "+
			"service's address", id, served.Nodes[id]["hostname"]))
	}
	return a, served
}
