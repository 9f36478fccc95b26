package mgmnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"

	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// Reloader changes the configuration of a running cluster.
type Reloader struct {
	*Generator
	Checker *Checker
}

// Configure stores the parameters and has a running server distribute the resulting configuration.
func (m *Reloader) Configure(ctx context.Context, args model.Args) (model.Result, error) {
	v, err := m.PlacedSnapshot()
	if err != nil {
		return model.Result{}, err
	}
	if err := m.CopyAdoptedConfig(v); err != nil {
		return model.Result{}, err
	}
	adopting := v.Running() && v.Topology.Adopted && !workdir.Exists(m.Path(ConfigFile))
	if adopting {
		if err := m.Checker.checkAdoptedParameters(ctx, v, args.Parameters); err != nil {
			return model.Result{}, err
		}
	}
	home := cmp.Or(args.Home, v.Launch.Home)
	if err := m.Checker.checkParameters(ctx, v, home, args.Parameters); err != nil {
		return model.Result{}, fmt.Errorf("%w: %w", model.ErrInvalid, err)
	}
	if err := m.Store(ctx, &v, local.Settings{Parameters: args.Parameters}); err != nil || !v.Running() {
		return model.Result{}, err
	}
	client, err := m.Cluster.PatientClient(m.Address())
	if err != nil {
		return model.Result{}, err
	}
	served, err := client.Config(ctx)
	if cluster.IsRefusal(err) {
		return model.Result{}, err
	} else if err != nil {
		return model.Result{}, local.Blocked("ndb_mgmd is not responding: " + err.Error())
	}
	if err := m.RecordUsedPool(ctx, v, client); err != nil {
		return model.Result{}, err
	}
	want, text, err := m.DesiredConfig(v)
	if err != nil {
		return model.Result{}, err
	}
	if adopting { // the running configuration stays until something changes
		if err := m.WriteFile(ConfigFile, text); err != nil {
			return model.Result{}, err
		}
	}
	result := model.Result{RestartNeeded: local.OwnParametersChanged(v, product.RoleManagement)}
	if MovedManagementNode(v, served) != "" {
		result.RestartNeeded = true
		return result, nil
	}
	if m.WhyReload(v, served, want, text) == "" && MissingParameter(served, want, configini.Data) == "" {
		return result, nil
	}
	status, err := client.Status(ctx)
	if err := cmp.Or(err, CheckManagementConnected(status, served)); err != nil {
		return result, err
	}
	if err = m.WriteFile(NextConfigFile, text); err == nil && m.Product.RonDB {
		result.Notes, err = m.syncActivation(ctx, v, client, want)
	}
	if err != nil {
		return result, err
	}
	return result, m.reload(ctx, client, want)
}

// reload distributes NextConfigFile and checks that it is served.
func (m *Reloader) reload(ctx context.Context, client *mgm.Client, want *configini.Config) error {
	if err := client.ReloadConfig(ctx, m.Path(NextConfigFile)); errors.Is(err, mgm.ErrBusy) {
		return local.Blocked(err.Error())
	} else if err != nil {
		return fmt.Errorf("cannot load %s: %w", m.Path(NextConfigFile), err)
	}
	served, err := client.Config(ctx)
	if err != nil {
		return err
	}
	for _, kind := range []configini.Kind{configini.Management, configini.Data, configini.API} {
		if why := MissingParameter(served, want, kind); why != "" {
			return fmt.Errorf("the management node accepted the configuration but has not applied it: %s", why)
		}
	}
	return atomicfile.Rename(m.Path(NextConfigFile), m.Path(ConfigFile))
}

// AddGroup makes the data nodes of a new group in the topology a node group.
func (m *Reloader) AddGroup(ctx context.Context, group string) (model.Result, error) {
	v, err := m.PlacedSnapshot()
	if err != nil {
		return model.Result{}, err
	}
	client, err := m.Cluster.PatientClient(m.Address())
	if err != nil {
		return model.Result{}, err
	}
	status, err := client.Status(ctx)
	if err != nil {
		return model.Result{}, err
	}
	var members, waiting []int
	for _, p := range v.Topology.OfRole(product.RoleData) {
		n, _ := status.Node(p.ID)
		if p.Runs() && n.State != mgm.Started {
			return model.Result{}, local.Blocked(fmt.Sprintf("data node %d is not STARTED", p.ID))
		}
		if p.Group != group {
			continue
		}
		members = append(members, p.ID)
		if n.Group == mgm.NoGroup {
			waiting = append(waiting, p.ID)
		} else if strconv.Itoa(n.Group) != group {
			return model.Result{}, fmt.Errorf("%w: data node %d is in node group %d instead of %s; "+
				"run DROP NODEGROUP %[3]d in ndb_mgm", model.ErrConflict, p.ID, n.Group, group)
		}
	}
	switch {
	case len(members) == 0:
		return model.Result{}, fmt.Errorf("%w: the cluster's layout has no node group %q", model.ErrInvalid, group)
	case len(waiting) == 0:
		return model.Result{}, nil
	}
	if m.Product.RonDB { // the deactivated replicas are members too
		first := members[0] - (members[0]-1)%product.RondbReplicas
		members = []int{first, first + 1, first + 2}
	}
	created, err := client.CreateNodeGroup(ctx, members...)
	if errors.Is(err, mgm.ErrBusy) {
		return model.Result{}, local.Blocked(err.Error())
	}
	if err == nil && strconv.Itoa(created) != group {
		err = fmt.Errorf("%w: NDB created node group %d instead of %s", model.ErrConflict, created, group)
	}
	return model.Result{}, err
}

// RecordUsedPool records the largest pool in use, so that its API slots stay in config.ini. SQL
// nodes shrink their pools last, and a data node restarted without the slots would refuse them.
func (m *Reloader) RecordUsedPool(ctx context.Context, v local.Snapshot, client *mgm.Client) error {
	if v.Topology.Adopted {
		return nil
	}
	status, err := client.Status(ctx)
	if err != nil {
		return local.Blocked("cannot determine which API slots are in use: " + err.Error())
	}
	for size := option.MaxPoolSize; size > max(1, workdir.ReadNumber(m.Path(UsedPoolFile))); size-- {
		for _, id := range option.PoolSlots(size)[:option.SlotBlock] {
			if _, placed := v.Topology.ByID(id); !placed && cluster.HasContact(status, id) {
				return m.WriteFile(UsedPoolFile, fmt.Appendln(nil, size))
			}
		}
	}
	return nil
}
