// Package membership gets a node into a cluster: by bootstrap, or by enrolling with a token and
// joining. It also implements the leader's side of these requests and of voter changes.
package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/internal/members/peers"
	"ferryman/agent/state"
	"ferryman/internal/wait"
	"ferryman/model"
)

// Bootstrap creates a new Raft group if `ferryman init` left a marker in dataDir. The marker works
// once. Without it a node only ever joins, even a wiped first node that cannot reach any other.
func Bootstrap(g *peers.Group, dataDir, address, clusterID string, log *slog.Logger) error {
	hasState, err := g.Raft.HasState()
	if err != nil {
		return err
	}
	marker, allowed, err := cluster.ConsumeMarker(dataDir, hasState)
	if errors.Is(err, cluster.ErrMarkerUsed) {
		log.Warn("this node bootstrapped a cluster before, so it will not create another; looking for a "+
			"cluster to join", "reason", err)
		return nil
	}
	if err != nil || !allowed {
		return err
	}
	name := model.ClusterName(clusterID)
	if marker.Cluster != "" && marker.Cluster != name && marker.Cluster != clusterID {
		return fmt.Errorf("%w: `ferryman init` was run for cluster %s, but this node's certificate "+
			"is for cluster %s",
			model.ErrWrongCluster, marker.Cluster, name)
	}
	log.Info("bootstrapping a new cluster", "cluster", clusterID)
	err = g.Raft.Bootstrap(cluster.Server{ID: string(g.Self), Address: address, Suffrage: cluster.Voter})
	if errors.Is(err, cluster.ErrHasState) {
		return nil
	}
	return err
}

// CommitBootstrap commits the cluster ID and the first member if the state is empty, which means
// that this node has just created the Raft group.
func (srv *Server) CommitBootstrap(ctx context.Context, l cluster.Leader, self model.Member) error {
	for ctx.Err() == nil && srv.Group.State().Cluster == "" {
		self.Keys, self.Signs, self.Foreign = []string{srv.Identity.Key()}, srv.Identity.Signs(), srv.Identity.Foreign()
		bootstrap := state.Bootstrap{Cluster: srv.Identity.Self().Cluster, Format: state.Format, Member: self}
		err := srv.Loop.Propose(ctx, l, state.Command{At: time.Now(), Bootstrap: &bootstrap})
		if err == nil || errors.Is(err, model.ErrRefused) {
			return err
		}
		srv.Log.Warn("cannot commit the new cluster's ID to the Raft log; retrying", "error", err)
		wait.Sleep(ctx, wait.MinRetry)
	}
	return nil
}
