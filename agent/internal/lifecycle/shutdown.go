package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"ferryman/agent/internal/peers"
	"ferryman/internal/wait"
	"ferryman/model"
)

// The timeouts of the phases. Before a phase, systemd is asked to wait that long.
const (
	announceTimeout   = 3 * time.Second
	transferTimeout   = 6 * time.Second
	switchoverTimeout = 10 * time.Second
	reportTimeout     = time.Second
	leaveTimeout      = time.Minute
	departureTimeout  = 3 * time.Second
	guardTimeout      = 10 * time.Second
)

// Shutdown runs the phases of one shutdown.
type Shutdown struct {
	Group        *peers.Group
	Name, BootID string
	// Request sends a request to the leader.
	Request func(context.Context, model.Request) error
	// Dismissed reports whether the guard knows that no lease is required.
	Dismissed func() bool
	// WhyNeeded asks the leader for its report, and returns the harm that the planner sees in an
	// exit of this agent, or "".
	WhyNeeded func(context.Context) (string, error)
	// Lead runs the leader's loop whenever this node is the leader, until stop is called.
	Lead func() (stop func())
	// LeaderReport returns this node's own report, if it is running the leader's loop.
	LeaderReport func() (model.Report, bool)
	Log          *slog.Logger

	lastView model.View
}

// RememberView saves this node's view if it is the leader. Call it before its loop stops.
func (q *Shutdown) RememberView() {
	if r, ok := q.LeaderReport(); ok {
		q.lastView = r.View
	}
}

// Leave asks the cluster to remove this node permanently, and waits for that. awaitExit waits for
// at most the given time and reports whether, and with which error, the agent has to exit.
func (q *Shutdown) Leave(reason string, awaitExit func(context.Context, time.Duration) (bool, error)) error {
	if len(q.Group.State().Members) <= 1 {
		q.Log.Warn("the last node cannot leave its cluster; stopping the agent instead")
		return nil
	}
	ExtendTimeout(q.Log, leaveTimeout)
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	leave := model.Request{Kind: model.RequestLeave, Node: string(q.Group.Self), By: q.Name, Reason: reason}
	for accepted := false; ctx.Err() == nil; {
		if !accepted {
			err := q.Request(ctx, leave)
			if accepted = err == nil; !accepted {
				q.Log.Warn("the request to leave the cluster failed; retrying", "error", err)
			}
		}
		if exit, err := awaitExit(ctx, wait.MinRetry); exit {
			return err
		}
	}
	q.Log.Warn("timed out waiting to be removed from the cluster; if the request was accepted, the other "+
		"nodes will complete the removal", "waited", leaveTimeout)
	return nil
}

// AwaitDeparture waits until the leader has recorded this node's departure. Exiting earlier would
// leave the leader waiting for the step's outcome.
func (q *Shutdown) AwaitDeparture() {
	ctx, cancel := context.WithTimeout(context.Background(), departureTimeout)
	defer cancel()
	q.Group.Await(ctx, func(s model.State) bool {
		_, member := s.Members[q.Group.Self]
		return !member || !slices.ContainsFunc(s.Steps, func(st model.Step) bool {
			return st.Open() && st.Op == model.OpDepart && st.Node == q.Group.Self
		})
	})
}

// StopGuard calls quit to stop the guard of a node that has left the cluster.
func (q *Shutdown) StopGuard(quit func(context.Context) error) {
	ExtendTimeout(q.Log, guardTimeout)
	ctx, cancel := context.WithTimeout(context.Background(), guardTimeout)
	defer cancel()
	if err := quit(ctx); err != nil {
		q.Log.Warn("cannot stop the fencing watchdog; run `systemctl stop ferryman-guard` "+
			"or, without that unit, kill this node's `ferryman guard` processes", "error", err)
	}
}

// Absence is a planned stop of the agent.
type Absence struct {
	Reason string
	Length time.Duration
}

// HandOver announces the absence, if there is one, and transfers Raft leadership, so that the other
// nodes need not wait for timeouts. The leader's loop must have stopped.
func (q *Shutdown) HandOver(absence *Absence) {
	s := q.Group.State()
	if len(s.Members) <= 1 {
		return
	}
	ExtendTimeout(q.Log, announceTimeout+transferTimeout)
	if absence == nil {
		q.transferLeadership()
		return
	}
	if warning := q.quorumWarning(s); warning != "" {
		q.Log.Warn(warning)
	}
	announcing, cancel := context.WithTimeout(context.Background(), announceTimeout)
	defer cancel()
	err := q.announce(announcing, *absence)
	q.transferLeadership()

	// Run the leader's loop again, since leadership may return if other agents are stopping too. A
	// leader without the loop grants no lease, yet keeps the others out of failsafe mode.
	stopLeading := q.Lead()
	for s.Primary.Lease != nil && err != nil && !errors.Is(err, model.ErrRefused) {
		if !wait.Sleep(announcing, wait.MinRetry) {
			break
		}
		err = q.announce(announcing, *absence)
	}
	if err == nil {
		q.awaitRelief()
	} else {
		q.Log.Warn("cannot put this node into maintenance; the cluster will treat the agent's stop as a node failure",
			"error", err)
	}
	q.RememberView()
	stopLeading()
	ExtendTimeout(q.Log, transferTimeout)
	q.transferLeadership()
}

func (q *Shutdown) announce(ctx context.Context, absence Absence) error {
	return q.Request(ctx, model.Request{
		Kind: model.RequestMaintain, Node: string(q.Group.Self), By: q.Name, Reason: absence.Reason,
		For: model.Duration(absence.Length), BootID: q.BootID,
	})
}

// awaitRelief waits until the databases no longer need this agent.
func (q *Shutdown) awaitRelief() {
	ExtendTimeout(q.Log, switchoverTimeout+reportTimeout)
	deadline := time.After(switchoverTimeout)
	for {
		changed := q.Group.Store.Changed()
		if q.isRelieved(q.Group.State()) {
			return
		}
		select {
		case <-changed:
		case <-time.After(100 * time.Millisecond): // the guard is not part of the state
		case <-deadline:
			why, err := q.whyNeeded()
			if err != nil {
				why = err.Error()
			}
			q.Log.Warn("the agent is exiting before the cluster is ready for that; start it again soon",
				"cause", why, "waited", switchoverTimeout)
			return
		}
	}
}

// isRelieved reports whether this agent may exit.
func (q *Shutdown) isRelieved(s model.State) bool {
	p, self := s.Primary, q.Group.Self
	switch {
	case p.Epoch == 0:
		return true
	case p.Node == self && p.Lease == nil && !q.Dismissed() && !s.Restore.Open():
		return false
	case s.Format < model.FormatSuspension: // the leader acknowledges nothing
		why, err := q.whyNeeded()
		return err == nil && why == "" || err != nil && p.Lease == nil && p.SyncReplicas == 0 && s.Switchover == nil
	}
	// Once a majority may exit, the cluster is ready for every stop, and cannot acknowledge more.
	voters := q.Group.Voters()
	majority := len(voters)/2 + 1
	remaining := slices.DeleteFunc(voters, func(id model.NodeID) bool { return s.Members[id].IsStopAcknowledged() })
	m := s.Members[self]
	return m.IsStopAcknowledged() && m.Maintenance.BootID == q.BootID || len(remaining) < majority && (p.Node != self || p.Lease == nil)
}

func (q *Shutdown) whyNeeded() (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), reportTimeout)
	defer cancel()
	return q.WhyNeeded(ctx)
}

func (q *Shutdown) transferLeadership() {
	l, ok := q.Group.Raft.Leader()
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), transferTimeout)
	defer cancel()
	for _, id := range q.transferTargets() {
		err := l.Transfer(ctx, string(id))
		if err == nil {
			q.Log.Info("transferred Raft leadership", "to", id)
			return
		}
		if ctx.Err() != nil || errors.Is(err, model.ErrNotLeader) {
			return
		}
		q.Log.Warn("cannot transfer Raft leadership", "to", id, "error", err)
	}
}

// transferTargets returns the other voters whose agents are not known to be stopping or down, best
// first: active, caught up and not the primary. Raft commits nothing while it waits for a target.
func (q *Shutdown) transferTargets() []model.NodeID {
	s := q.Group.State()
	ids := slices.DeleteFunc(q.Group.Voters(), func(id model.NodeID) bool {
		return id == q.Group.Self || s.Members[id].Want == model.WantMaintenance || q.lastView.Nodes[id].Unreachable()
	})
	rank := func(id model.NodeID) int {
		switch m, ok := s.Members[id]; {
		case !ok || m.Want != model.WantActive:
			return 3
		case !q.lastView.Nodes[id].Reachable || !q.lastView.Nodes[id].CaughtUp:
			return 2
		case s.Primary.Node == id:
			return 1
		}
		return 0
	}
	slices.SortStableFunc(ids, func(a, b model.NodeID) int { return cmp.Compare(rank(a), rank(b)) })
	return ids
}

// QuorumWarning describes the consequences of stopping the agent of node id. It returns "" if the
// cluster keeps its quorum, or is paused and does not need it.
func QuorumWarning(s model.State, v model.View, id model.NodeID) string {
	left := 0
	for other, suffrage := range v.Raft {
		running := v.Nodes[other].Reachable && s.Members[other].Want != model.WantMaintenance
		if other != id && suffrage == model.Voter && running {
			left++
		}
	}
	if left > v.Voters()/2 || s.Unmanaged != nil || len(s.Members) < 2 {
		return ""
	}
	const lost = "without this agent the cluster has no Raft quorum, so failover and repair are impossible"
	endsQuorum := v.Raft[id] == model.Voter && left == v.Voters()/2 // so the lease can still be suspended
	switch {
	case s.Primary.Lease == nil, endsQuorum:
		return lost
	case s.Primary.Node == id:
		return lost + "; the primary can be fenced when its lease expires; start another agent first"
	}
	return lost +
		"; the primary keeps serving only while the hosts of all replicas are up " +
		"and can reach it; run `ferryman pause` first to keep it serving regardless"
}

// quorumWarning returns this node's QuorumWarning. A node that was not the leader knows only of the
// agents that announced their stop.
func (q *Shutdown) quorumWarning(s model.State) string {
	v := q.lastView
	if v.Raft == nil {
		v.Raft, v.Nodes = map[model.NodeID]model.Suffrage{}, map[model.NodeID]model.NodeView{}
		for _, server := range q.Group.Raft.Configuration() {
			id := model.NodeID(server.ID)
			v.Raft[id], v.Nodes[id] = model.Suffrage(server.Suffrage), model.NodeView{Reachable: true}
		}
	}
	return QuorumWarning(s, v, q.Group.Self)
}
