package agent

import (
	"context"
	"slices"
	"time"

	"ferryman/agent/internal/lifecycle"
	"ferryman/agent/internal/membership"
	"ferryman/agent/state"
	"ferryman/model"
)

const (
	pendingPoll         = 5 * time.Second
	configCheckInterval = 20 * time.Second
)

// collectStatus combines the status of all components.
func (n *node) collectStatus() model.NodeStatus {
	st := n.runner.Status()
	raft := n.group.Raft.Status()
	st.ID, st.Name, st.Cluster, st.BootID = n.self.ID, n.self.Name, n.clusterID(), n.bootID
	st.Agent = model.Target{Version: n.deps.Version, RestartGeneration: n.runner.RestartGeneration()}
	st.Format = state.Format
	st.Keyring = n.joiner.Keyring()
	st.ForgeableSource = n.cfg.Source.IsForgeable()
	if st.Release == "" { // an agent that runs from a release restarts into that release
		st.Installed = n.pending.Latest()
	}
	st.Applied, st.Term, st.Leader = raft.Applied, raft.Term, model.NodeID(raft.LeaderID)
	st.Lease = n.lease.Holder.GuardedStatus()
	st.LeaseLapsed = n.lease.Holder.Lapsed(membership.LeaseTTL(n.group.State()))

	st.Host = n.hostProbe.Latest()
	addProblem := func(problem string) {
		if problem != "" {
			st.Problems = append(slices.Clip(st.Problems), problem)
		}
	}
	st.Causes = map[string]string{}
	addCause := func(key, problem string) {
		if addProblem(problem); problem != "" {
			st.Causes[key] = problem
		}
	}
	addCause("database.tls", n.secrets.Problem())
	addCause("database.failover", n.lease.Holder.Problem())
	addProblem(n.names.Problem())
	s := n.group.State()
	if s.Suspension != nil && (n.lease.Holder.Dismissed() || s.Restore.Open() && n.lease.Holder.Status() == nil) {
		st.Suspension = s.Suspension.Serial
	}
	st.Stopping = n.stopping.Load()
	st.DatabasesStay, st.WritesSeen = n.databasesStay.Load(), n.lastSawWrites(st.Services)
	st.Paused, st.Generation = n.pauseInEffect(s), n.clusterInfo.Generation()
	st.Services = markSpares(n.diskProbe.AddTo(st.Services), s.Topology, n.self.ID)
	st = st.For(s.Members[n.self.ID])
	// Hide the problem during Raft log replay, which passes through outdated desired states.
	if problem := n.trust.Problem(s); n.caughtUp.Load() {
		addCause("generation", problem)
	}
	addProblem(n.endpoints.Problem())
	st.Pooler, st.Packages = n.pooler.Status(), n.packages.Latest()
	addProblem(n.duplicates.Problem())
	addProblem(n.membership.Problem())
	addProblem(n.joiner.Problem())
	if st.Leader != n.self.ID { // the leader reads its own file
		st.Offer = n.localFile.Offer(s.Accepted)
		addProblem(n.localFile.Problem())
	}
	addProblem(n.group.Raft.Slow())
	addProblem(n.heartbeat.Problem())
	st.RepositoryError = n.heartbeat.RepositoryError(s)
	addProblem(n.configCheck.Latest())
	addProblem(n.mountCheck.Latest())
	addProblem(n.dnsCheck.Latest())
	addProblem(n.hooks.Problem(s))
	// This comes last, because the planner's wait messages quote only a node's first problem.
	if st.Certificate = n.certificate.Status(); st.Certificate != nil {
		addProblem(st.Certificate.Problem)
	}
	return st
}

// configProblem checks the configuration files, so that a bad edit shows before a restart.
func (n *node) configProblem() string {
	if n.deps.CheckConfig != nil {
		if err := n.deps.CheckConfig(); err != nil {
			return err.Error()
		}
	}
	return ""
}

// markSpares returns the services of a node with Spare set on those that should not be running.
func markSpares(all []model.ServiceStatus, t *model.Topology, node model.NodeID) []model.ServiceStatus {
	all = slices.Clone(all)
	for i, svc := range all {
		p, placed := t.Find(node, svc.Slot)
		all[i].Spare = len(svc.Traits.Roles) > 0 && !(placed && p.Runs())
	}
	return all
}

// statusChanged requests a refresh of the status without blocking.
func (n *node) statusChanged() { signal(n.statusStale) }

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// refreshOnChange refreshes the status when a component changes, and wakes the leader's loop when
// Raft does.
func (n *node) refreshOnChange(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.runner.Changed(n.board.RunnerSeq()):
		case <-n.statusStale:
		case <-n.group.Raft.Changes():
			signal(n.wakeLoop)
		}
		n.board.Refresh()
	}
}

// refreshOnApply wakes status waiters whenever the replicated state changes.
func (n *node) refreshOnApply(ctx context.Context) {
	n.group.Await(ctx, func(model.State) bool {
		n.board.Announce()
		return false
	})
}

// paused reports whether an operator manages the databases by hand. Until the agent has caught up
// with a leader, it uses the value that the previous agent process saved.
func (n *node) paused() bool {
	if !n.caughtUp.Load() {
		return WasPaused(n.cfg)
	}
	return n.group.State().Unmanaged != nil
}

// pauseInEffect reports whether nothing on this node touches the databases any more: the engines
// know of the pause, the guard is disarmed, and neither a step nor upkeep is running.
func (n *node) pauseInEffect(s model.State) bool {
	return s.Unmanaged != nil && n.clusterInfo.Paused() && n.lease.Holder.Dismissed() && n.runner.Idle()
}

// QuorumWarning describes the consequences of stopping the agent of node id. It returns "" if the
// cluster keeps its quorum, or is paused and does not need it.
func QuorumWarning(s model.State, v model.View, id model.NodeID) string {
	return lifecycle.QuorumWarning(s, v, id)
}
