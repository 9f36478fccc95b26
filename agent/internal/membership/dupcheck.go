package membership

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"ferryman/agent/internal/peers"
	"ferryman/agent/rpc"
	"ferryman/agent/state/recovery"
	"ferryman/model"
)

// This file detects a second cluster with the same ID.
//
// An operator who runs `ferryman recover` asserts that the other nodes are permanently gone. If a
// majority of them returns anyway, they form a second cluster, and neither accepts the other's Raft
// messages.

const (
	interval         = 30 * time.Second
	duplicateTimeout = 5 * time.Second
)

// DuplicateChecker looks for a second cluster while this node is the leader. It asks the nodes that
// a recovery left out, and the members that reject this leader.
type DuplicateChecker struct {
	Group  *peers.Group
	Self   model.Member
	Report func() (model.Report, bool)
	// Suspects delivers members that do not recognize this leader.
	Suspects <-chan model.Former
	// Depart stops the database permanently.
	Depart func(reason string) error
	Log    *slog.Logger

	problem atomic.Value // string
}

// Problem describes the second cluster, or returns "" if none was found.
func (c *DuplicateChecker) Problem() string {
	problem, _ := c.problem.Load().(string)
	return problem
}

// Run checks until ctx is done.
func (c *DuplicateChecker) Run(ctx context.Context) {
	var suspects []model.Former
	for {
		problem := ""
		if _, leads := c.Group.Raft.Leader(); leads {
			problem = c.check(ctx, suspects)
		}
		if problem == "" {
			suspects = nil
		} else if problem != c.Problem() {
			c.Log.Error(problem)
		}
		c.problem.Store(problem)
		select {
		case <-ctx.Done():
			return
		case m := <-c.Suspects:
			suspects = []model.Former{m}
		case <-time.After(interval):
		}
	}
}

// check describes a second cluster, or returns "". If that cluster has superseded this one, this
// node departs instead.
func (c *DuplicateChecker) check(ctx context.Context, suspects []model.Former) string {
	s := c.Group.State()
	r, ok := c.Report()
	if !ok {
		return "" // leadership has only just begun
	}
	recovered := s.RecoveredAt()
	if s.Recovered != nil {
		for _, former := range s.Recovered.Without {
			if !hasMemberAt(s, former.Address) {
				suspects = append(suspects, former)
			}
		}
	}
	for _, node := range suspects {
		reply, err := c.askLeader(ctx, node)
		if !hasMemberAt(s, node.Address) { // or the address would be redialed forever
			c.Group.Network.Keep(func(p rpc.Place) bool { return p.Address != node.Address })
		}
		// Skip nodes that are just joining: they have no state yet, or the same recovery time.
		if err != nil || reply.Leads == "" || reply.Cluster != s.Cluster || reply.Recovered.Equal(recovered) {
			continue
		}
		if recovery.Judge(recovery.Evidence{Past: pastIn(reply, s),
			Signs: recovery.SignsOfQuorum(s, r.View.Since, reply.Recovered)}).Stands() {
			c.Log.Warn("the cluster was recovered without this node; stopping the database and exiting",
				"by", node.Name, "recovered", reply.Recovered)
			if err := c.Depart(reply.Left); err != nil {
				c.Log.Warn("cannot take this node out of service after its removal from the cluster", "error", err)
			}
			return ""
		}
		return fmt.Sprintf("split brain: two clusters have the ID %s; the Raft leader of the other one "+
			"is %s, according to node %s at %s; choose the cluster to keep, and on each host of the "+
			"discarded cluster stop the agent, move everything except tls out of data_dir, and start the "+
			"agent", s.Cluster, reply.Leads, node.Name, node.Address)
	}
	return ""
}

func hasMemberAt(s model.State, address string) bool {
	for _, m := range s.Members {
		if m.Address == address && !m.Lost {
			return true
		}
	}
	return false
}

// pastIn returns the recovery in a reply to AskLeader, for a node with state s.
func pastIn(reply rpc.JoinReply, s model.State) *recovery.Past {
	return &recovery.Past{At: reply.Recovered, Excludes: reply.Left != "", Known: s.RecoveredAt()}
}

func (c *DuplicateChecker) askLeader(ctx context.Context, node model.Former) (rpc.JoinReply, error) {
	peer, err := c.Group.Network.Peer(node.Name, node.Address)
	if err != nil {
		return rpc.JoinReply{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, duplicateTimeout)
	defer cancel()
	return AskLeader(ctx, peer, node.Name, c.Self)
}
