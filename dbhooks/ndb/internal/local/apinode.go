package local

import (
	"context"
	"fmt"

	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/model"
)

// This file has what SQL nodes and REST servers have in common.

// ConfigureClient stores the parameters, which take effect at the next start.
func (s *Service) ConfigureClient(ctx context.Context, args model.Args) (model.Result, error) {
	v, err := s.PlacedSnapshot()
	if err == nil {
		err = s.Store(ctx, &v, Settings{Parameters: args.Parameters})
	}
	return model.Result{RestartNeeded: err == nil && v.Running() && OwnParametersChanged(v, s.Role)}, err
}

// ClientBlockers returns why a serving SQL node or REST server must not be stopped: it could not
// start again, or its role has other nodes and none of them is connected.
func (s *Service) ClientBlockers(ctx context.Context, v Snapshot) []string {
	if v.Self.ID == 0 || !v.Self.Runs() {
		return nil
	}
	if reasons := s.StartBlockers(v); reasons != nil {
		return reasons
	}
	status, err := s.Cluster.Status(ctx, v.ManagementAddrs(), v.Self.ID)
	if err != nil {
		return []string{"this node must not be stopped: it could not start again, because no management " +
			"node is available: " + err.Error()}
	}
	for _, n := range status.OfType(mgm.Data) {
		if n.State == mgm.Starting || n.State == mgm.ShuttingDown {
			return []string{fmt.Sprintf("data node %d is %s", n.ID, n.State)}
		}
	}
	others := 0
	for _, p := range v.Topology.OfRole(s.Role) {
		if n, _ := status.Node(p.ID); p.ID != v.Self.ID && p.Runs() {
			if others++; n.State == mgm.Connected {
				return nil
			}
		}
	}
	if others > 0 {
		return []string{fmt.Sprintf("no other %s node is connected to the cluster", s.Role)}
	}
	return nil
}
