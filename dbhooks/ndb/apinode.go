package ndb

import (
	"context"
	"fmt"

	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/model"
)

// This file has what SQL nodes and REST servers have in common.

// configureClient stores the parameters, which take effect at the next start.
func (s *service) configureClient(ctx context.Context, args model.Args) (model.Result, error) {
	v, err := s.placedSnapshot()
	if err == nil {
		err = s.store(ctx, &v, settings{Parameters: args.Parameters})
	}
	return model.Result{RestartNeeded: err == nil && v.running() && ownParametersChanged(v, s.role)}, err
}

// clientBlockers returns why a serving SQL node or REST server must not be stopped: it could not
// start again, or its role has other nodes and none of them is connected.
func (s *service) clientBlockers(ctx context.Context, v snapshot) []string {
	if v.self.ID == 0 || !v.self.Runs() {
		return nil
	}
	if reasons := s.startBlockers(v); reasons != nil {
		return reasons
	}
	status, err := s.clusterStatus(ctx, v.managementAddrs(), v.self.ID)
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
	for _, p := range v.topology.OfRole(s.role) {
		if n, _ := status.Node(p.ID); p.ID != v.self.ID && p.Runs() {
			if others++; n.State == mgm.Connected {
				return nil
			}
		}
	}
	if others > 0 {
		return []string{fmt.Sprintf("no other %s node is connected to the cluster", s.role)}
	}
	return nil
}
