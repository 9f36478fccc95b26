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
	leaveTimeout      = time.Minute
	departureTimeout  = 3 * time.Second
	guardTimeout      = 10 * time.Second
)

// quorumGrace is how long an agent delays an exit that would break the quorum. The primary's agent
// may be stopping too, and needs the quorum to get a lease that covers its downtime.
const quorumGrace = 2 * time.Second

// Shutdown runs the phases of one shutdown.
type Shutdown struct {
	Group        *peers.Group
	Name, BootID string
	// Request sends a request to the leader.
	Request  func(context.Context, model.Request) error
	Services func() []model.ServiceStatus
	Lease    func() *model.LeaseStatus
	// Dismissed reports whether the guard knows that no lease is required.
	Dismissed func() bool
	// Report fetches the leader's report.
	Report func(context.Context) (model.Report, error)
	// Lead runs the leader's loop whenever this node is the leader, until stop is called.
	Lead func() (stop func())
	// LastView is this node's last view as the leader, if it was the leader.
	LastView model.View
	Log      *slog.Logger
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
	// DatabasesStay reports that the host is certainly not shutting down.
	DatabasesStay bool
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
		q.awaitRelief(s.Primary.Epoch, *absence)
	} else {
		q.Log.Warn("cannot put this node into maintenance; the cluster will treat the agent's stop as a node failure",
			"error", err)
	}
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

// awaitRelief waits until the databases no longer need this agent. epoch is the one in which the
// stop was announced.
func (q *Shutdown) awaitRelief(epoch uint64, absence Absence) {
	ExtendTimeout(q.Log, switchoverTimeout)
	ctx, cancel := context.WithTimeout(context.Background(), switchoverTimeout)
	defer cancel()
	grace := time.Now().Add(quorumGrace)
	for {
		changed := q.Group.Store.Changed()
		s, pending := q.Group.State(), ""
		if s.Primary.Lease.IsEnforced() {
			if !covers(s, s.Primary.Lease.Length) {
				grace = time.Now().Add(quorumGrace)
			}
			pending = q.whyNeeded(s, epoch, time.Now().Before(grace))
		}
		if pending == "" && q.awaitsSuspension(ctx, s, absence) {
			pending = "the primary has not given up its lease, and may be fenced when it expires; start this agent again"
		}
		if pending == "" {
			return
		}
		select {
		case <-changed:
		case <-time.After(100 * time.Millisecond): // the held lease is not part of the state
		case <-ctx.Done():
			q.Log.Warn(pending, "waited", switchoverTimeout)
			return
		}
	}
}

// awaitsSuspension reports whether the primary may still have to give up its lease because of this
// stop. Only the leader knows which other agents are down.
func (q *Shutdown) awaitsSuspension(ctx context.Context, s model.State, absence Absence) bool {
	self, primary := q.Group.Self, s.Primary.Node
	switch {
	case s.Format < model.FormatSafeDefaults || primary == "" || s.FailoverMode() != model.FailoverAutomatic:
		return false
	case primary == self && s.Primary.Lease == nil:
		return !q.Dismissed() && !s.Restore.Open()
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r, err := q.Report(ctx)
	if err != nil { // the leadership is moving, or the quorum is already lost
		return s.Primary.Lease != nil && !isCovered(s)
	}
	v, holder := r.View, r.View.Nodes[primary]
	switch {
	case s.Primary.Lease == nil:
		return holder.Reachable && holder.Status.Lease != nil
	case r.State.Members[self].Want == model.WantActive: // the report is older than the announcement
		return true
	case primary == self && absence.DatabasesStay && !holder.Status.DatabasesStay:
		return true
	}
	isPolled := func(n model.NodeView) bool { return n.Reachable || n.Unreachable() }
	unpolled := slices.ContainsFunc(q.Group.Voters(), func(id model.NodeID) bool { return !isPolled(v.Nodes[id]) })
	return v.StopsOutlastLease(&r.State) || unpolled && !isCovered(s) && QuorumWarning(r.State, v, self) != ""
}

// isCovered reports whether the primary's node is in maintenance, with a lease that outlasts it.
func isCovered(s model.State) bool {
	return s.Members[s.Primary.Node].Maintenance != nil && covers(s, s.Primary.Lease.Length)
}

// whyNeeded describes the harm of exiting now, or returns "" if the agent may exit.
func (q *Shutdown) whyNeeded(s model.State, epoch uint64, inGrace bool) string {
	isPrimary, held := s.Primary.Node == q.Group.Self, q.Lease()
	// If the committed lease is shorter than the held one, the next renewal would shorten it.
	extended := held != nil && covers(s, held.Length) && (s.Primary.Lease == nil || covers(s, s.Primary.Lease.Length))
	switch {
	case s.Members[q.Group.Self].Want == model.WantActive:
		return "this node's maintenance has not been confirmed; the cluster may treat the agent's stop as a failure"
	case isPrimary && (s.Switchover != nil || !extended):
		return "neither a switchover nor a lease extension finished in time, so the primary will be fenced " +
			"when its lease expires; start this agent again"
	case isPrimary:
	case s.Switchover != nil:
		return "a switchover is still in progress; this node will not take part while the agent is stopped"
	case s.Primary.Epoch != epoch && !q.replicatesIn(s.Primary.Epoch):
		return "the database is not replicating from the new primary yet, and will serve stale data " +
			"while the agent is stopped"
	case inGrace && q.quorumWarning(s) != "":
		return "the primary's agent is stopping too, and its lease has not been extended; start the " +
			"agents again, or the primary will be fenced"
	}
	return ""
}

// covers reports whether a lease of the given length outlasts the maintenance of the primary's
// node, if there is one.
func covers(s model.State, length model.Duration) bool {
	maintenance := s.Members[s.Primary.Node].Maintenance
	return maintenance == nil || time.Now().Add(length.Std()).After(maintenance.Until.Add(-announceTimeout))
}

// replicatesIn reports whether every running replica on this node streams from the epoch's primary.
func (q *Shutdown) replicatesIn(epoch uint64) bool {
	for _, svc := range q.Services() {
		in := svc.Instance
		replicates := in.Streaming || in.Healthy && in.Following != "" // a delayed replica may not stream
		if svc.Traits.Primaries == 1 && in.Running && in.Initialised && !(replicates && in.Epoch == epoch) {
			return false
		}
	}
	return true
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

// transferTargets returns the other voters whose agents are not stopping, best first: active,
// caught up and not the primary.
func (q *Shutdown) transferTargets() []model.NodeID {
	s := q.Group.State()
	ids := slices.DeleteFunc(q.Group.Voters(), func(id model.NodeID) bool {
		return id == q.Group.Self || s.Members[id].Want == model.WantMaintenance
	})
	rank := func(id model.NodeID) int {
		switch m, ok := s.Members[id]; {
		case !ok || m.Want != model.WantActive:
			return 3
		case !q.LastView.Nodes[id].Reachable || !q.LastView.Nodes[id].CaughtUp:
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
	case s.Primary.Lease == nil, endsQuorum && s.Format >= model.FormatSafeDefaults:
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
	v := q.LastView
	if v.Raft == nil {
		v.Raft, v.Nodes = map[model.NodeID]model.Suffrage{}, map[model.NodeID]model.NodeView{}
		for _, server := range q.Group.Raft.Configuration() {
			id := model.NodeID(server.ID)
			v.Raft[id], v.Nodes[id] = model.Suffrage(server.Suffrage), model.NodeView{Reachable: true}
		}
	}
	return QuorumWarning(s, v, q.Group.Self)
}
