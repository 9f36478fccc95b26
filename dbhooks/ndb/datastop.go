package ndb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/model"
)

// minFreeSpace is the least free space with which a data node is stopped. A start writes a
// checkpoint, and a data node exits when a write fails.
const minFreeSpace model.Bytes = 64 << 20

// blockers returns why the started data node id must not be stopped.
func (d *dataNode) blockers(v snapshot, status mgm.Status, id int) (reasons []string) {
	var absent []int
	status.Nodes = slices.Clone(status.Nodes)
	for i, n := range status.Nodes {
		p, placed := v.topology.ByID(n.ID)
		together := slices.Contains(v.wave, id) && slices.Contains(v.wave, n.ID) && p.Group != v.self.Group
		if n.Type != mgm.Data || n.ID == id || v.topology == nil || placed && p.Runs() && !together {
			continue
		}
		if absent = append(absent, n.ID); together && n.State == mgm.ShuttingDown {
			status.Nodes[i].State = mgm.NoContact
		}
	}
	if err := status.CanStop(id, absent...); err != nil {
		reasons = append(reasons, err.Error())
	}
	if err := d.checkCertificate(v.stored.Parameters); err != nil && !v.isLeaving() {
		reasons = append(reasons, "the data node could not start again: "+err.Error())
	}
	for _, n := range status.OfType(mgm.Management) {
		p, placed := v.topology.ByID(n.ID)
		inactive := d.product.rondb && v.topology != nil && !placed
		if n.State != mgm.Connected && !inactive && (!placed || p.Runs()) {
			reasons = append(reasons, fmt.Sprintf("management node %d is not connected", n.ID))
		}
	}
	return reasons
}

// Stop shuts the data node down through a management node, unless that could interrupt service.
// The management node does not check that itself.
func (d *dataNode) Stop(ctx context.Context) error {
	v, err := d.snapshot()
	if err != nil || !v.running() {
		return err
	}
	id := d.id(v)
	client, node, err := d.contact(ctx, v, id)
	switch {
	case errors.Is(err, errMoved):
		return d.terminate(ctx)
	case err != nil:
		return blocked("the state of the data nodes is unknown: " + err.Error())
	case node.State == mgm.Starting && node.StartPhase != rondbBarrierPhase, node.State == mgm.NotStarted:
		return d.terminate(ctx) // it serves nothing, and refuses a graceful stop
	case node.State == mgm.ShuttingDown:
		return d.awaitExit(ctx)
	case node.State == mgm.NoContact || node.State == mgm.Unknown:
		if err := d.checkExcluded(ctx, v, id); err != nil {
			return err
		}
		return d.terminate(ctx)
	}
	if err := d.checkCluster(ctx, v, client, id); err != nil {
		return err
	}
	// The checks above take a moment, so the states are read last.
	status, err := client.Status(ctx)
	if err != nil {
		return blocked("the state of the data nodes is unknown: " + err.Error())
	}
	if err := blocked(d.blockers(v, status, id)...); err != nil {
		return err
	}
	switch err := client.Stop(ctx, id); {
	case errors.Is(err, mgm.ErrBusy), errors.Is(err, mgm.ErrWouldCrash), errors.Is(err, mgm.ErrNoContact),
		errors.Is(err, mgm.ErrUnreachable), errors.Is(err, mgm.ErrOutcomeUnknown):
		return blocked(err.Error())
	case err != nil:
		return err
	}
	return d.awaitExit(ctx)
}

// Shutdown stops the data node without safety checks, as when the host shuts down. It tries a
// graceful stop first, which is never worse than the signal that the node would get otherwise.
func (d *dataNode) Shutdown(ctx context.Context) error {
	v, err := d.snapshot()
	if err != nil || !v.running() {
		return err
	}
	id := d.id(v)
	client, node, err := d.contact(ctx, v, id)
	if err == nil && node.State == mgm.Started {
		if err = client.Stop(ctx, id); err == nil {
			return d.awaitExit(ctx)
		}
	}
	return errors.Join(err, d.terminate(ctx))
}

var errMoved = errors.New("this data node's node ID has been reassigned to another host")

// contact returns a client of the management node that best knows data node id, and the node's
// state. It fails with errMoved if the ID belongs to another host, which a stop would then hit.
func (d *dataNode) contact(ctx context.Context, v snapshot, id int) (*mgm.Client, mgm.Node, error) {
	status, err := d.clusterStatus(ctx, d.managementAddrs(v), id)
	if err != nil {
		return nil, mgm.Node{}, err
	}
	client, err := d.patientClient(status.Server)
	if err != nil {
		return nil, mgm.Node{}, err
	}
	served, err := client.Config(ctx)
	if err != nil {
		return nil, mgm.Node{}, err
	}
	node, _ := status.Node(id)
	if p, placed := v.topology.ByID(id); placed && p.Address != d.cfg.Address || !hasNodeAt(served, id, d.cfg.Address) {
		return nil, node, errMoved
	}
	return client, node, nil
}

// checkCluster runs the checks that are too costly for Status.
func (d *dataNode) checkCluster(ctx context.Context, v snapshot, client *mgm.Client, id int) error {
	own := model.ParametersOf(v.stored.Parameters, RoleData)
	err := cmp.Or(d.checkStart(v, own), d.checkOwnDirs(ctx, v, own))
	if err == nil && d.initialChanged(v) {
		err = d.checkRoomForInitialRestart(v, own)
	}
	// Removing the node is a remedy for a host on which it could not start.
	if err != nil && !v.isLeaving() {
		return blocked("the data node could not start again: " + err.Error())
	}
	backup, err := client.RunningBackup(ctx)
	if err != nil {
		return blocked("cannot determine whether a backup is running: " + err.Error())
	}
	if backup != 0 {
		return blocked(fmt.Sprintf("backup %d is running, and stopping a data node would abort it", backup))
	}
	before, err := client.Status(ctx)
	if err != nil {
		return blocked("the state of the data nodes is unknown: " + err.Error())
	}
	tables, err := d.readTables(ctx, v, "table_fragments", "operations", "transporters", "membership")
	if err != nil {
		return blocked(err.Error())
	}
	fragments, operations, transporters, membership := tables[0], tables[1], tables[2], tables[3]
	why := cmp.Or(schemaChange(operations), dependentClient(transporters, before, id),
		missingArbitrator(membership), disagreement(membership, before), miscountedReplicas(fragments))
	if err := d.checkManagementNodes(ctx, v, transporters); err != nil || why == "" {
		return err
	}
	return blocked(why)
}

// checkManagementNodes fails if a data node is connected to an outdated ndb_mgmd with the ID of a
// current one, as when a replaced host returns. The data nodes would then ask different arbitrators
// under one ID, and the node that remains after a stop would lose the arbitration.
func (d *dataNode) checkManagementNodes(ctx context.Context, v snapshot, transporters []row) error {
	links := connectedLinks(transporters)
	for _, p := range v.topology.OfRole(RoleManagement) {
		connected := slices.DeleteFunc(v.topology.OfRole(RoleData), func(n model.Placement) bool {
			return !links[[2]int{n.ID, p.ID}]
		})
		if len(connected) == 0 { // they learn a new address only by restarting
			continue
		}
		var status mgm.Status
		client, err := d.patientClient(p.Address)
		if err == nil {
			status, err = client.Status(ctx)
		}
		if err != nil {
			return blocked(fmt.Sprintf("cannot ask management node %d which data nodes it sees: %v", p.ID, err))
		}
		for _, n := range connected {
			if !hasContact(status, n.ID) {
				return blocked(fmt.Sprintf("data node %d is connected to a management node %d other than the "+
					"one at %s; if this persists, stop the ndb_mgmd on the host that was replaced",
					n.ID, p.ID, p.Address))
			}
		}
	}
	return nil
}

// checkExcluded returns nil only if the other data nodes confirm that they run without node id.
func (d *dataNode) checkExcluded(ctx context.Context, v snapshot, id int) error {
	tables, err := d.readTables(ctx, v, "membership")
	if err != nil {
		return blocked("no management node has contact with the data node, which may still be serving: " + err.Error())
	}
	if slices.ContainsFunc(tables[0], func(r row) bool {
		return r.Number("node_id") == id || r.Number("left_node") == id || r.Number("right_node") == id
	}) {
		return blocked("the data node is serving, but no management node has contact with it")
	}
	return nil
}

// terminate signals the worker process. Its angel ignores SIGTERM, and exits when the worker does.
func (d *dataNode) terminate(ctx context.Context) error {
	for {
		p, err := d.process()
		if err != nil || p.PID == 0 {
			return err
		}
		if err := signalWorker(p.PID); err != nil {
			return err
		}
		patience, cancel := context.WithTimeout(ctx, 5*time.Second)
		_ = d.awaitExit(patience) // a process that is still there is signaled again
		cancel()
		if ctx.Err() != nil {
			return fmt.Errorf("the data node's process has not exited: %w", ctx.Err())
		}
	}
}

func signalWorker(pid int) error {
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGCONT} {
		if err := syscall.Kill(pid, signal); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("cannot signal process %d: %w", pid, err)
		}
	}
	return nil
}
