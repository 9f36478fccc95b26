package ndb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/internal/preserved"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// memoryRefresh is how often the use of DataMemory is queried. NDB logs each report.
const memoryRefresh = time.Minute

// dataNode is the engine of ndbd and ndbmtd.
type dataNode struct {
	*service
	// hostMemory is the package's hostMemory function, unless a test replaces it.
	hostMemory func(pid int) (total, available model.Bytes)
	// sandbox is readSandbox and listFiles is showFiles, except in tests.
	sandbox   func(ctx context.Context, unit string) (sandbox, error)
	listFiles func(ctx context.Context, v snapshot, home string) ([]string, error)

	paths         pathCheck
	start         startMeter
	preservedDirs preserved.Cache
	locks         locked.Value[lockWatch]
	diagnosis     locked.Value[*pathDiagnosis]

	seen locked.Value[measurements] // only Tend stores it
}

func newDataNode(s *service) *dataNode {
	d := &dataNode{service: s, hostMemory: hostMemory, sandbox: readSandbox}
	d.listFiles = d.showFiles
	return d
}

// measurements is what Tend found when it last saw the data node started.
type measurements struct {
	memory mgm.Memory
	asked  time.Time // for memory
	kills  *int      // the result of proc.OOMKills

	size, unwritten model.Bytes // the results of files.SizeOf and unwrittenSize
}

func (d *dataNode) Traits() model.Traits { return d.traits(model.OpClone, model.OpVerify) }

// id returns the node ID of the running process or, if none is running, of the next one.
func (d *dataNode) id(v snapshot) int {
	if v.running() {
		return cmp.Or(v.launch.ID, d.idOnDisk(), v.self.ID)
	}
	return cmp.Or(v.self.ID, d.idOnDisk())
}

// managementAddrs returns the management nodes' addresses. Before adoption, they come from
// database.connect.
func (d *dataNode) managementAddrs(v snapshot) []string {
	if v.topology != nil || d.cfg.Extra[keyConnect] == "" {
		return v.managementAddrs()
	}
	return []string{d.cfg.Extra[keyConnect]}
}

func (d *dataNode) Status(ctx context.Context) (model.Instance, error) {
	v, err := d.statusSnapshot()
	if err != nil {
		return model.Instance{}, err
	}
	id := d.id(v)
	if id == 0 && v.running() {
		id = d.idInConfig(ctx, v)
	}
	in := model.Instance{
		PID: v.process.PID, Group: v.self.Group, Initialised: d.hasData(v, id), SetAside: d.preserved(v, id),
		Detail: &model.Detail{Node: &model.NodeDetail{}, Disk: diskOf(d.fileSystemParent(v))}, TLS: d.tlsStatus(v),
	}
	in.Warnings = slices.Concat(d.failures(v, id).warnings(v, exists(d.path(copyingFile))), d.memoryWarnings(v), d.diskWarnings(in.Detail.Disk))
	if !v.running() {
		in.Reason, in.LastError = "the data node is not running", d.whyExited(v, id)
		if why := d.whyUnusable(v, id); why != "" {
			in.Diverged, in.Reason = true, why
		}
		if why := whyFull(in.Detail.Disk); why != "" { // NDB could not write its error log either
			in.Diverged, in.Reason = false, why
		}
		return in, nil
	}
	in.Running, in.Version, in.Membership = true, v.launch.Version, d.membership(v)
	in.Membership.ID = id
	status, err := d.clusterStatus(ctx, d.managementAddrs(v), id)
	if v.topology == nil {
		var served mgm.Config
		in.Adoption, served = d.adoption(ctx, v, id)
		in.Initialised, status = true, status.WithoutInactive(served)
	}
	if err != nil {
		setUnobservable(&in, fmt.Errorf("the data node's process is running, but its state is unknown: %w", err))
		return in, nil
	}
	d.describe(&in, v, status)
	return in, nil
}

// describe adds the running data node's state, as a management node reports it, to in.
func (d *dataNode) describe(in *model.Instance, v snapshot, status mgm.Status) {
	id := in.Membership.ID
	node, _ := status.Node(id)
	in.Membership.Connected, in.Detail.Node.State = connectedIDs(status), string(node.State)
	if !hasContact(status, id) {
		setUnobservable(in, errors.New("the data node's process is running, but no management node has "+
			"contact with it; it may be connecting, hung or partitioned"))
		return
	}
	in.Version = cmp.Or(in.Version, d.product.formatVersion(node.Version))
	in.Warnings = slices.Concat(in.Warnings, d.paths.observe(status, id, time.Now()), d.observeCopy(status, id))
	describePartialStart(in, v, status)
	if v.topology == nil && node.Group != mgm.NoGroup {
		in.Group = strconv.Itoa(node.Group)
	}
	switch node.State {
	case mgm.Started:
		in.Healthy, in.Streaming, in.Initialised = true, node.Group != mgm.NoGroup, true
		in.Blockers, in.CannotClone = d.blockers(v, status, id), d.whyCannotClone(v)
		if disk := in.Detail.Disk; disk != nil && disk.Free < minFreeSpace {
			in.Blockers = append(in.Blockers, fmt.Sprintf("%s has less than the %s of free disk space that a data node restart needs",
				disk.Path, minFreeSpace.Human()))
		}
		memory := d.seen.Load().memory
		in.Detail.Node.MemoryUsed = model.Bytes(memory.DataUsed)
		in.Detail.Node.MemoryTotal = model.Bytes(memory.DataTotal)
	case mgm.Starting:
		in.Detail.Node.StartPhase = &node.StartPhase
		in.Work = d.start.progress(v.process.PID, node.StartPhase)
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
var startFiles = []string{copyingFile, failuresFile, consentFile}

// Tend diagnoses a stuck start, records that the node has a complete copy, and refreshes its use of
// memory and disk space.
func (d *dataNode) Tend(ctx context.Context) error {
	v, err := d.snapshot()
	if err != nil || !v.running() || v.self.ID == 0 {
		return err
	}
	d.paths.probe(ctx, v, time.Now())
	d.findLockHolder(ctx, v, time.Now())
	seen := d.seen.Load()
	due := time.Since(seen.asked) >= memoryRefresh
	if !due && !slices.ContainsFunc(startFiles, func(name string) bool { return exists(d.path(name)) }) {
		return nil
	}
	id := d.id(v)
	status, err := d.clusterStatus(ctx, v.managementAddrs(), id)
	if node, _ := status.Node(id); err != nil || node.State != mgm.Started {
		return nil // Status reports it
	}
	for _, name := range startFiles {
		if err := removeIfExists(d.path(name)); err != nil {
			return err
		}
	}
	client, err := d.patientClient(status.Server)
	if err != nil {
		return err
	}
	usage, err := client.Memory(ctx, id)
	seen.size, seen.unwritten = files.SizeOf(d.fileSystem(v, id)), unwrittenSize(d.fileSystem(v, id))
	seen.asked, seen.kills = time.Now(), proc.OOMKills()
	if len(usage) == 1 {
		seen.memory = usage[0]
	}
	d.seen.Store(seen)
	return err
}

// Command implements dbhooks.Engine. It never passes --initial, which would erase the node's files.
// A data node without files copies the data from its group anyway.
func (d *dataNode) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	v, err := d.startSnapshot()
	if err != nil {
		return dbhooks.Command{}, err
	}
	if !v.running() {
		if err := cmp.Or(d.prepareFiles(ctx, v), d.writeOptions(nil)); err != nil {
			return dbhooks.Command{}, err
		}
		d.recordFailure(v)
	}
	args := []string{
		d.defaultsFlag(), "--nodaemon", "--bind-address=" + hostOf(d.cfg.Address),
		"--ndb-nodeid=" + strconv.Itoa(v.self.ID), "--ndb-connectstring=" + v.connectString(),
		"--connect-retries=-1", "--connect-retry-delay=1", // after a power loss, hosts return in any order
	}
	return d.command(ctx, v, home, append(args, nowaitArgs(d.consentedAbsence())...)...)
}

func (d *dataNode) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	switch op {
	case model.OpConfigure:
		return d.configure(ctx, args)
	case model.OpPreflight:
		if v, err := d.snapshot(); err == nil && v.self.ID == 0 && !v.running() {
			return d.checkSpare(ctx, v, args)
		}
		return d.preflight(ctx, d, args, d.checkHost)
	case model.OpVerify:
		return model.Result{}, d.verify(ctx)
	case model.OpClone:
		return d.preserveFiles(ctx, args.Force)
	}
	return model.Result{}, d.unsupported(op)
}

func (d *dataNode) configure(ctx context.Context, args model.Args) (model.Result, error) {
	v, err := d.placedSnapshot()
	if err != nil {
		return model.Result{}, err
	}
	own := model.ParametersOf(args.Parameters, RoleData)
	next := settings{Parameters: args.Parameters, Initial: v.stored.Initial}
	// Check only new or changed parameters, so that a check cannot block a start that used to work.
	if v.launch.ID == 0 || !maps.Equal(own, model.ParametersOf(v.stored.Parameters, RoleData)) {
		if err := cmp.Or(d.checkMemory(v, own), d.checkRedoLog(v, own)); err != nil && !v.running() {
			return model.Result{}, fmt.Errorf("%w: %w", model.ErrInvalid, err)
		}
		if next.Initial, err = d.initialParameters(ctx, cmp.Or(args.Home, v.launch.Home), own); err != nil {
			return model.Result{}, fmt.Errorf("%w: %w", model.ErrInvalid, err)
		}
	}
	adopting := v.launch.ID == 0
	if err := d.store(ctx, &v, next); err != nil || !v.running() || adopting {
		return model.Result{}, err
	}
	restart, err := d.differsFromServed(ctx, v)
	if err == nil && !restart && v.launch.Version == "" {
		// The adopted process is now known to run these parameters, so record them. Otherwise they
		// would count as changed, and the next start could demand an initial restart.
		v.launch.settings = next
		err = d.writeRecord(launchFile, v.launch)
	}
	return model.Result{RestartNeeded: restart || lacksPoolSlots(v)}, err
}

// initialParameters returns those of a data node's parameters whose change requires an initial
// restart, except for those at their defaults.
func (d *dataNode) initialParameters(ctx context.Context, home string, own map[string]string) (map[string]string, error) {
	known, err := d.catalog(ctx, home)
	if err != nil {
		return nil, err
	}
	initial := map[string]string{}
	for name, value := range own {
		if p, ok := known.Lookup(configini.Data, name); ok && p.Initial && !configini.SameValue(value, p.Default) {
			initial[strings.ToLower(name)] = value
		}
	}
	return initial, nil
}

// differsFromServed reports whether the running node has other parameters than it would get from a
// management node now. It asks the node itself, which may have been restarted by hand.
func (d *dataNode) differsFromServed(ctx context.Context, v snapshot) (bool, error) {
	id := d.id(v)
	status, err := d.clusterStatus(ctx, v.managementAddrs(), id)
	if node, _ := status.Node(id); err != nil || node.State != mgm.Started {
		return ownParametersChanged(v, RoleData), nil
	}
	client, err := d.patientClient(status.Server)
	if err != nil {
		return false, err
	}
	served, err := client.Values(ctx, 0)
	if err != nil {
		return false, blocked(err.Error())
	}
	running, err := client.Values(ctx, id)
	if err != nil {
		return false, blocked(err.Error())
	}
	for _, values := range []mgm.Values{served, running} { // these follow from the topology
		delete(values[id], mgm.KeyNodeGroup)
		delete(values[id], keyHeartbeatOrder)
		delete(values[id], keyPartitionedTimeout) // and this matters only during a start
	}
	return !maps.Equal(served[id], running[id]), nil
}

// verify checks that the node runs the configuration that the management nodes serve.
func (d *dataNode) verify(ctx context.Context) error {
	v, err := d.placedSnapshot()
	if err != nil {
		return err
	}
	differs, err := d.differsFromServed(ctx, v)
	if differs {
		return errors.New("the data node is running with parameters that differ from the " +
			"management nodes' configuration")
	}
	return err
}

// keyHeartbeatOrder is the number of the parameter HeartbeatOrder in mgm.Values.
const keyHeartbeatOrder = 167

// ownParametersChanged reports whether a role's stored parameters differ from those with which its
// process was started.
func ownParametersChanged(v snapshot, role string) bool {
	return !maps.Equal(model.ParametersOf(v.stored.Parameters, role), model.ParametersOf(v.launch.Parameters, role))
}
