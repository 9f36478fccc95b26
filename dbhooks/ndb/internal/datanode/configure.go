package datanode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"

	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgmnode"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// Configurer stores a data node's parameters, and compares them with the running ones.
type Configurer struct {
	*Node
	Memory *MemoryCheck
	Space  *SpaceCheck
}

// keyHeartbeatOrder is the number of the parameter HeartbeatOrder in mgm.Values.
const keyHeartbeatOrder = 167

func (d *Configurer) Configure(ctx context.Context, args model.Args) (model.Result, error) {
	v, err := d.PlacedSnapshot()
	if err != nil {
		return model.Result{}, err
	}
	own := model.ParametersOf(args.Parameters, product.RoleData)
	next := local.Settings{Parameters: args.Parameters, Initial: v.Stored.Initial}
	// Check only new or changed parameters, so that a check cannot block a start that used to work.
	if v.Launch.ID == 0 || !maps.Equal(own, v.Stored.Data()) {
		home := cmp.Or(args.Home, v.Launch.Home)
		if !v.Running() {
			err = cmp.Or(d.Memory.CheckMemory(v, own), d.Space.CheckRedoLog(v, own), d.Memory.CheckSizing(ctx, v, home, args.Parameters))
		}
		if err == nil {
			next.Initial, err = d.Space.InitialParameters(ctx, home, own)
		}
		if err != nil {
			return model.Result{}, fmt.Errorf("%w: %w", model.ErrInvalid, err)
		}
	}
	adopting := v.Launch.ID == 0
	if err := d.Store(ctx, &v, next); err != nil || !v.Running() || adopting {
		return model.Result{}, err
	}
	restart, err := d.differsFromServed(ctx, v)
	if err == nil && !restart && v.Launch.Version == "" {
		// The adopted process is now known to run these parameters, so record them. Otherwise they
		// would count as changed, and the next start could demand an initial restart.
		v.Launch.Settings = next
		err = d.WriteRecord(workdir.LaunchFile, v.Launch)
	}
	return model.Result{RestartNeeded: restart || local.LacksPoolSlots(v)}, err
}

// differsFromServed reports whether the running node has other parameters than it would get from a
// management node now. It asks the node itself, which may have been restarted by hand.
func (d *Configurer) differsFromServed(ctx context.Context, v local.Snapshot) (bool, error) {
	id := d.ID(v)
	status, err := d.Cluster.Status(ctx, v.ManagementAddrs(), id)
	if node, _ := status.Node(id); err != nil || node.State != mgm.Started {
		return local.OwnParametersChanged(v, product.RoleData), nil
	}
	client, err := d.Cluster.PatientClient(status.Server)
	if err != nil {
		return false, err
	}
	served, err := client.Values(ctx, 0)
	if err != nil {
		return false, local.Blocked(err.Error())
	}
	running, err := client.Values(ctx, id)
	if err != nil {
		return false, local.Blocked(err.Error())
	}
	for _, values := range []mgm.Values{served, running} { // these follow from the topology
		delete(values[id], mgm.KeyNodeGroup)
		delete(values[id], keyHeartbeatOrder)
		delete(values[id], mgmnode.KeyPartitionedTimeout) // and this matters only during a start
	}
	return !maps.Equal(served[id], running[id]), nil
}

// Verify checks that the node runs the configuration that the management nodes serve.
func (d *Configurer) Verify(ctx context.Context) error {
	v, err := d.PlacedSnapshot()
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
