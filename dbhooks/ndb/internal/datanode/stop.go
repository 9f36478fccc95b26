package datanode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

// Stopper stops a data node, unless the cluster needs it.
type Stopper struct {
	*Node
	Host  *HostCheck
	Dirs  *DirCheck
	Space *SpaceCheck
}

// Blockers returns why the started data node id must not be stopped.
func (d *Stopper) Blockers(v local.Snapshot, status mgm.Status, id int) (reasons []string) {
	var absent []int
	status.Nodes = slices.Clone(status.Nodes)
	for i, n := range status.Nodes {
		p, placed := v.Topology.ByID(n.ID)
		together := slices.Contains(v.Wave, id) && slices.Contains(v.Wave, n.ID) && p.Group != v.Self.Group
		if n.Type != mgm.Data || n.ID == id || v.Topology == nil || placed && p.Runs() && !together {
			continue
		}
		if absent = append(absent, n.ID); together && n.State == mgm.ShuttingDown {
			status.Nodes[i].State = mgm.NoContact
		}
	}
	if err := status.CanStop(id, absent...); err != nil {
		reasons = append(reasons, err.Error())
	}
	if err := d.Certs.Check(v.Stored.Parameters); err != nil && !v.IsLeaving() {
		reasons = append(reasons, "the data node could not start again: "+err.Error())
	}
	for _, n := range status.OfType(mgm.Management) {
		p, placed := v.Topology.ByID(n.ID)
		inactive := d.Product.RonDB && v.Topology != nil && !placed
		if n.State != mgm.Connected && !inactive && (!placed || p.Runs()) {
			reasons = append(reasons, fmt.Sprintf("management node %d is not connected", n.ID))
		}
	}
	return reasons
}

// Stop shuts the data node down through a management node, unless that could interrupt service.
// The management node does not check that itself.
func (d *Stopper) Stop(ctx context.Context) error {
	v, err := d.Snapshot()
	if err != nil || !v.Running() {
		return err
	}
	id := d.ID(v)
	client, node, err := d.Contact(ctx, v, id)
	switch {
	case errors.Is(err, ErrMoved):
		return d.terminate(ctx)
	case err != nil:
		return local.Blocked("the state of the data nodes is unknown: " + err.Error())
	case node.State == mgm.Starting && node.StartPhase != product.RondbBarrierPhase, node.State == mgm.NotStarted:
		return d.terminate(ctx) // it serves nothing, and refuses a graceful stop
	case node.State == mgm.ShuttingDown:
		return d.Procs.AwaitExit(ctx)
	case node.State == mgm.NoContact || node.State == mgm.Unknown:
		if err := d.checkExcluded(ctx, v, id); err != nil {
			return err
		}
		return d.terminate(ctx)
	}
	if err := d.CheckCluster(ctx, v, client, id); err != nil {
		return err
	}
	// The checks above take a moment, so the states are read last.
	status, err := client.Status(ctx)
	if err != nil {
		return local.Blocked("the state of the data nodes is unknown: " + err.Error())
	}
	if err := local.Blocked(d.Blockers(v, status, id)...); err != nil {
		return err
	}
	switch err := client.Stop(ctx, id); {
	case errors.Is(err, mgm.ErrBusy), errors.Is(err, mgm.ErrWouldCrash), errors.Is(err, mgm.ErrNoContact),
		errors.Is(err, mgm.ErrUnreachable), errors.Is(err, mgm.ErrOutcomeUnknown):
		return local.Blocked(err.Error())
	case err != nil:
		return err
	}
	return d.Procs.AwaitExit(ctx)
}

// Shutdown stops the data node without safety checks, as when the host shuts down. It tries a
// graceful stop first, which is never worse than the signal that the node would get otherwise.
func (d *Stopper) Shutdown(ctx context.Context) error {
	v, err := d.Snapshot()
	if err != nil || !v.Running() {
		return err
	}
	id := d.ID(v)
	client, node, err := d.Contact(ctx, v, id)
	if err == nil && node.State == mgm.Started {
		if err = client.Stop(ctx, id); err == nil {
			return d.Procs.AwaitExit(ctx)
		}
	}
	return errors.Join(err, d.terminate(ctx))
}

// CheckCluster runs the checks that are too costly for Status.
func (d *Stopper) CheckCluster(ctx context.Context, v local.Snapshot, client *mgm.Client, id int) error {
	own := v.Stored.Data()
	err := cmp.Or(d.Host.CheckStart(v, own), d.Dirs.CheckOwnDirs(ctx, v, own), d.CheckTTL(ctx, v, v.NextVersion))
	if err == nil && d.InitialChanged(v) {
		err = d.Space.CheckRoomForInitialRestart(v, own)
	}
	// Removing the node is a remedy for a host on which it could not start.
	if err != nil && !v.IsLeaving() {
		return local.Blocked("the data node could not start again: " + err.Error())
	}
	backup, err := client.RunningBackup(ctx)
	if err != nil {
		return local.Blocked("cannot determine whether a backup is running: " + err.Error())
	}
	if backup != 0 {
		return local.Blocked(fmt.Sprintf("backup %d is running, and stopping a data node would abort it", backup))
	}
	before, err := client.Status(ctx)
	if err != nil {
		return local.Blocked("the state of the data nodes is unknown: " + err.Error())
	}
	tables, err := d.ReadTables(ctx, v, "table_fragments", "operations", "transporters", "membership")
	if err != nil {
		return local.Blocked(err.Error())
	}
	fragments, operations, transporters, membership := tables[0], tables[1], tables[2], tables[3]
	why := cmp.Or(ndbinfo.SchemaChange(operations), ndbinfo.DependentClient(transporters, before, id),
		ndbinfo.MissingArbitrator(membership), ndbinfo.Disagreement(membership, before), ndbinfo.MiscountedReplicas(fragments))
	if err := d.checkManagementNodes(ctx, v, transporters); err != nil || why == "" {
		return err
	}
	return local.Blocked(why)
}

// checkManagementNodes fails if a data node is connected to an outdated ndb_mgmd with the ID of a
// current one, as when a replaced host returns. The data nodes would then ask different arbitrators
// under one ID, and the node that remains after a stop would lose the arbitration.
func (d *Stopper) checkManagementNodes(ctx context.Context, v local.Snapshot, transporters []ndbinfo.Row) error {
	links := ndbinfo.ConnectedLinks(transporters)
	for _, p := range v.Topology.OfRole(product.RoleManagement) {
		connected := slices.DeleteFunc(v.Topology.OfRole(product.RoleData), func(n model.Placement) bool {
			return !links[[2]int{n.ID, p.ID}]
		})
		if len(connected) == 0 { // they learn a new address only by restarting
			continue
		}
		var status mgm.Status
		client, err := d.Cluster.PatientClient(p.Address)
		if err == nil {
			status, err = client.Status(ctx)
		}
		if err != nil {
			return local.Blocked(fmt.Sprintf("cannot ask management node %d which data nodes it sees: %v", p.ID, err))
		}
		for _, n := range connected {
			if !cluster.HasContact(status, n.ID) {
				return local.Blocked(fmt.Sprintf("data node %d is connected to a management node %d other than the "+
					"one at %s; if this persists, stop the ndb_mgmd on the host that was replaced",
					n.ID, p.ID, p.Address))
			}
		}
	}
	return nil
}

// checkExcluded returns nil only if the other data nodes confirm that they run without node id.
func (d *Stopper) checkExcluded(ctx context.Context, v local.Snapshot, id int) error {
	tables, err := d.ReadTables(ctx, v, "membership")
	if err != nil {
		return local.Blocked("no management node has contact with the data node, which may still be serving: " + err.Error())
	}
	if slices.ContainsFunc(tables[0], func(r ndbinfo.Row) bool {
		return r.Number("node_id") == id || r.Number("left_node") == id || r.Number("right_node") == id
	}) {
		return local.Blocked("the data node is serving, but no management node has contact with it")
	}
	return nil
}

// terminate signals the worker process. Its angel ignores SIGTERM, and exits when the worker does.
func (d *Stopper) terminate(ctx context.Context) error {
	for {
		p, err := d.Procs.Find()
		if err != nil || p.PID == 0 {
			return err
		}
		if err := local.TerminateWorker(p.PID); err != nil {
			return err
		}
		patience, cancel := context.WithTimeout(ctx, 5*time.Second)
		_ = d.Procs.AwaitExit(patience) // a process that is still there is signaled again
		cancel()
		if ctx.Err() != nil {
			return fmt.Errorf("the data node's process has not exited: %w", ctx.Err())
		}
	}
}

// exitGrace is how long a data node that has left the cluster may take to exit by itself.
const exitGrace = 30 * time.Second

// StopWithCluster stops all data nodes at once. Stopped one by one, the last member of a node group
// would refuse, and a signal would lose the commits since the last global checkpoint.
func (d *Stopper) StopWithCluster(ctx context.Context) error {
	v, err := d.Snapshot()
	if err != nil || !v.Running() {
		return err
	}
	client, node, err := d.Contact(ctx, v, d.ID(v))
	switch {
	case errors.Is(err, ErrMoved):
		return d.terminate(ctx)
	case err != nil:
		return local.Blocked("the state of the data nodes is unknown: " + err.Error())
	case node.State == mgm.Starting, node.State == mgm.NotStarted:
		return d.terminate(ctx) // it serves nothing, and refuses a graceful stop
	case node.State == mgm.NoContact: // it is exiting with the others, or has never joined them
		exiting, cancel := context.WithTimeout(ctx, exitGrace)
		defer cancel()
		if d.Procs.AwaitExit(exiting) != nil { // it may still be serving
			return local.Blocked("the data node is running, but the management node has no contact with it, so a signal " +
				"could lose its latest commits; repair the connection, or stop its unit by hand to accept that")
		}
	case node.State != mgm.ShuttingDown:
		if err := client.StopAll(ctx); err != nil {
			return local.Blocked("cannot stop the data nodes: " + err.Error())
		}
	}
	return d.Procs.AwaitExit(ctx)
}

// CheckShutdown implements dbhooks.ShutdownChecker.
func (d *Stopper) CheckShutdown(context.Context) ([]string, error) {
	v, err := d.Snapshot()
	if err != nil {
		return nil, err
	}
	launched := v.Launch.Data()
	if diskless, _ := launched.Get("Diskless"); configini.SameValue(diskless, "true") {
		return []string{"the data nodes are Diskless, so a stop would lose all data; turn that off first"}, nil
	}
	return nil, nil
}
