package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/identity"
	"ferryman/agent/internal/peers"
	"ferryman/agent/rpc"
	"ferryman/agent/state"
	"ferryman/internal/wait"
	"ferryman/model"
)

// Loop is the part of the leader's reconcile loop that a Server uses.
type Loop interface {
	Report() (model.Report, bool)
	Propose(ctx context.Context, to state.Proposer, c state.Command) error
}

// Server handles the membership requests of other agents.
type Server struct {
	Group     *peers.Group
	Identity  *identity.Identity
	Loop      Loop
	MaxVoters int
	Members   *rpc.Members
	Started   time.Time // when this agent started
	// Accepts reports whether a database accepts connections at an address.
	Accepts func(ctx context.Context, address string) bool
	Log     *slog.Logger

	refused  sync.Map // the evidence against each copy, by its boot ID
	lastCopy atomic.Pointer[copyReport]
}

// removedWhileAway is the reason given to a node that is no longer a member.
const removedWhileAway = "this node was removed from the cluster or replaced while it was unreachable"

// aliveWindow is how recently a node must have responded to count as alive.
const aliveWindow = 5 * time.Second

// alive reports whether a member responded recently. A new leader assumes that it did.
func (srv *Server) alive(id model.NodeID) bool {
	if id == srv.Group.Self {
		return true
	}
	r, ok := srv.Loop.Report()
	if !ok {
		return true
	}
	v := r.View.Nodes[id]
	return v.Reachable || time.Since(r.View.Since) < aliveWindow || time.Since(v.LastSeen()) < aliveWindow
}

// Join makes the caller a member or updates its record. It replaces a dead member with the same
// name or address.
func (srv *Server) Join(ctx context.Context, req rpc.JoinRequest) (rpc.JoinReply, error) {
	if req.Ask {
		if req.Copy && srv.Members.Recognizes(req.ID, req.Name, rpc.KeyFrom(ctx)) {
			srv.reportCopy(req)
		}
		return srv.describeLeader(req.ID), nil
	}
	l, err := srv.Group.Leadership()
	if err != nil {
		srv.redirect(ctx, req)
		return rpc.JoinReply{}, err
	}
	reply, err := srv.join(ctx, l, req)
	if err != nil {
		return rpc.JoinReply{}, fmt.Errorf("join of %s: %w", req.Name, err)
	}
	return reply, nil
}

func (srv *Server) join(ctx context.Context, l cluster.Leader, req rpc.JoinRequest) (rpc.JoinReply, error) {
	var none rpc.JoinReply
	s := srv.Group.State()
	if s.Cluster == "" {
		return none, fmt.Errorf("%w: the cluster is still bootstrapping", model.ErrUnavailable)
	}
	key := rpc.KeyFrom(ctx)
	if revoked, ok := s.Outcast(req.Name, key); ok {
		at := revoked.At.UTC().Format(time.DateTime + " MST")
		return rpc.JoinReply{Cluster: s.Cluster, Left: fmt.Sprintf("the node was revoked by %s at %s", revoked.By, at)}, nil
	}
	if slices.Contains(s.Departed, req.ID) {
		return rpc.JoinReply{Cluster: s.Cluster, Left: removedWhileAway}, nil
	}
	if req.Format < s.Format {
		return none, fmt.Errorf("%w: the node's agent supports state format %d, but the cluster uses format %d; "+
			"install the agent version that the other nodes run", model.ErrConflict, req.Format, s.Format)
	}
	old, exists := s.Members[req.ID]
	if srv.isCopy(old, req, key, s.Admits(req.Name, key, time.Now())) {
		return none, fmt.Errorf("%w: the joining node is a clone: its data_dir was copied from %s (node "+
			"ID %s), which has a different TLS key; on the joining node, move "+
			"everything except tls out of data_dir and restart the agent",
			model.ErrConflict, old.Name, old.ID)
	}
	if exists && req.ID == srv.Group.Self && mayBeCopy(req, old.Address) {
		return none, unconfirmed(old.Address)
	}
	if exists && req.ID != srv.Group.Self && hasMoved(old, req) {
		if err := srv.checkMove(ctx, old, req, key); err != nil {
			return srv.refuseMove(req, err)
		}
		s = srv.Group.State() // the check can take seconds
	} else if exists && srv.isSecondAgent(ctx, old, req) {
		return srv.refuseMove(req, stillRunning(old.Name, old.Address))
	}
	m := memberRecord(s, req, key)
	if !exists {
		if err := checkServiceAddresses(s, m, srv.alive); err != nil {
			return none, err
		}
	}
	keysChanged := !slices.Equal(old.Keys, m.Keys) || old.Next != m.Next || old.Foreign != m.Foreign
	if !exists || differs(old.AsDeclared(), m) || keysChanged {
		replaced, err := srv.replaceDead(s, m)
		if err != nil {
			return none, err
		}
		if err := srv.Loop.Propose(ctx, l, state.Command{At: time.Now(), Join: &m, Transitions: replaced}); err != nil {
			return none, err
		}
		s = srv.Group.State()
	}
	index := srv.Group.Raft.Status().Applied
	return rpc.JoinReply{Cluster: s.Cluster, Joined: true, Members: rpc.Present(s), Index: index}, nil
}

// memberRecord returns the record of the node that sent req over a connection with key.
func memberRecord(s model.State, req rpc.JoinRequest, key string) model.Member {
	old := s.Members[req.ID]
	m := model.Member{
		ID: req.ID, Name: req.Name, Address: req.Address, Zone: req.Zone, Witness: req.Witness,
		Services: req.Services, Want: model.WantActive, LeaveOnTerminate: req.LeaveOnTerminate,
		Keys: old.Keys,
	}
	m.Signs, m.Foreign = cmp.Or(old.Signs, req.Signs), req.Foreign
	if key != "" && !slices.Contains(m.Keys, key) {
		// The previous key stays valid for connections that are still open.
		m.Keys = append([]string{key}, m.Keys[:min(1, len(m.Keys))]...)
	}
	if old.Next != key {
		m.Next = cmp.Or(old.Next, req.Next)
	}
	return m
}

// replaceDead returns the transitions that remove the members with m's name or address. It fails if
// one of them is alive.
func (srv *Server) replaceDead(s model.State, m model.Member) (moves []model.Transition, err error) {
	for id, other := range s.Members {
		if id == m.ID || other.Lost || other.Name != m.Name && other.Address != m.Address {
			continue
		}
		if _, moves := s.Members[m.ID]; moves && other.Address == m.Address { // the other may be moving too
			return nil, fmt.Errorf("%w: address %s belongs to %s; move that node first, or run `ferryman leave %[3]s`",
				model.ErrConflict, m.Address, other.Name)
		}
		if srv.alive(id) {
			return nil, fmt.Errorf("%w: node %s (%s at %s) has the same name or address and is alive; "+
				"choose another name or stop that node first", model.ErrConflict, id, other.Name, other.Address)
		}
		moves = append(moves, model.Transition{
			Kind: model.TransitionWant, Node: id, Want: model.WantLeaving, Lost: true,
			Reason: fmt.Sprintf("replaced by node %s", m.ID),
		})
	}
	return moves, nil
}

// checkServiceAddresses fails if m has the database address of a live member, as after a
// configuration file was copied. Its agent would observe and control that member's server.
func checkServiceAddresses(s model.State, m model.Member, alive func(model.NodeID) bool) error {
	for _, service := range m.Services {
		host, _, _ := net.SplitHostPort(service.Address)
		if ip := net.ParseIP(host); host == "" || host == "localhost" || ip.IsLoopback() || ip.IsUnspecified() {
			continue // it means another server on each host
		}
		same := func(other model.Service) bool { return strings.EqualFold(other.Address, service.Address) }
		for id, other := range s.Members {
			// A member with m's name is its predecessor on the same host; see replaceDead.
			if !other.Lost && other.Name != m.Name && slices.ContainsFunc(other.Services, same) && alive(id) {
				return fmt.Errorf("%w: node %s already has the database address %s; set the address of "+
					"this host in the agent's configuration", model.ErrConflict, other.Name, service.Address)
			}
		}
	}
	return nil
}

// isCopy reports whether req comes from a copy of m's data directory, which has m's ID but not its
// key. The same node with a reissued certificate is not a copy.
func (srv *Server) isCopy(m model.Member, req rpc.JoinRequest, key string, admitted bool) bool {
	if m.ID == "" || m.ID == srv.Group.Self || len(m.Keys) == 0 || key == "" || slices.Contains(m.AllKeys(), key) {
		return false
	}
	reissued := m.Name == req.Name && (admitted || m.Foreign && req.Foreign || !srv.alive(m.ID))
	return !reissued
}

// describeLeader answers AskLeader.
func (srv *Server) describeLeader(caller model.NodeID) rpc.JoinReply {
	s := srv.Group.State()
	reply := rpc.JoinReply{Cluster: s.Cluster, Leads: srv.Group.Leader().Name, Recovered: s.RecoveredAt()}
	if reply.Leads != "" && slices.Contains(s.Departed, caller) {
		reply.Left = removedWhileAway
	}
	return reply
}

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

// AddVoter makes a member a voter once it has caught up.
func (srv *Server) AddVoter(ctx context.Context, id model.NodeID) error {
	l, err := srv.Group.Leadership()
	if err != nil {
		return err
	}
	r, _ := srv.Loop.Report()
	if !r.View.Nodes[id].CaughtUp {
		return fmt.Errorf("cannot make node %s a Raft voter: %w: it has not caught up with the Raft log", id, model.ErrConflict)
	}
	if voters := r.View.Voters(); voters >= srv.MaxVoters && r.View.Raft[id] != model.Voter {
		return fmt.Errorf("cannot make node %s a Raft voter: %w: there are already %d voters, the "+
			"limit of cluster.max_voters",
			id, model.ErrConflict, voters)
	}
	_, err = l.AddVoter(ctx, string(id))
	return err
}

// DemoteVoter removes a node's vote if the others keep quorum.
func (srv *Server) DemoteVoter(ctx context.Context, id model.NodeID) error {
	l, err := srv.Group.Leadership()
	if err != nil {
		return err
	}
	if err := srv.checkQuorumWithout(id); err != nil {
		return fmt.Errorf("demote %s: %w", id, err)
	}
	_, err = l.DemoteVoter(ctx, string(id))
	return err
}

// RemoveServer removes a node from the Raft group if it is leaving or not a member.
func (srv *Server) RemoveServer(ctx context.Context, id model.NodeID) error {
	l, err := srv.Group.Leadership()
	if err != nil {
		return err
	}
	if m, ok := srv.Group.State().Members[id]; ok && m.Want != model.WantLeaving {
		return fmt.Errorf("cannot remove node %s from the Raft group: %w: it is still a cluster member; "+
			"run `ferryman leave %s` first",
			id, model.ErrConflict, m.Name)
	}
	if err := srv.checkQuorumWithout(id); err != nil {
		return fmt.Errorf("remove %s: %w", id, err)
	}
	_, err = l.Remove(ctx, string(id))
	return err
}

func (srv *Server) checkQuorumWithout(id model.NodeID) error {
	r, ok := srv.Loop.Report()
	if !ok {
		return rpc.NotLeader{}
	}
	if r.View.Raft[id] != model.Voter {
		return nil
	}
	remaining, reachable := 0, 0
	for other, suffrage := range r.View.Raft {
		if suffrage != model.Voter || other == id {
			continue
		}
		remaining++
		if r.View.Nodes[other].Reachable {
			reachable++
		}
	}
	if reachable <= remaining/2 {
		return fmt.Errorf("%w: only %d of the %d other voters are reachable, so quorum would be lost",
			model.ErrConflict, reachable, remaining)
	}
	return nil
}
