package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/guard"
	"ferryman/agent/internal/lifecycle"
	"ferryman/agent/internal/membership"
	"ferryman/agent/plan"
	"ferryman/agent/telemetry"
	"ferryman/model"
	"ferryman/systemd"
)

// exitReason says why and how the agent exits.
type exitReason struct {
	err     error         // returned by Run
	stop    bool          // a planned stop, announced as maintenance
	manual  bool          // the agent stays down until an operator starts it
	leave   bool          // the node leaves the cluster first
	message string        // for the operator
	absence time.Duration // zero means the maintenance key
}

const stopMessage = "the agent was told to stop"

func (r exitReason) orderly() bool {
	return r.err == nil || errors.Is(r.err, ErrRestart) || errors.Is(r.err, ErrDeparted)
}

// exit makes run return, unless there is an earlier reason.
func (n *node) exit(reason exitReason) {
	select {
	case n.exits <- reason:
	default:
	}
}

func (n *node) fail(err error) { n.exit(exitReason{err: err}) }

// exitAfterStep is called by the runner when a step restarts the agent or removes the node.
func (n *node) exitAfterStep(message string) {
	err := ErrRestart
	if n.runner.Departed() != "" {
		err = ErrDeparted
	}
	n.exit(exitReason{err: err, message: message})
}

// run runs the node's components until one fails, ctx is done or an exit is requested. They stop in
// three groups: the leader's loop, the workers, and last the servers.
func (n *node) run(ctx context.Context) error {
	// While this lock is not held, the guard sends this node's failsafe confirmations.
	marker, err := guard.MarkAgentRunning(n.cfg.DataDir)
	if err != nil {
		return err
	}
	defer marker.Close()
	notifier := lifecycle.SystemdNotifier{
		Status: n.board.Refresh, State: n.group.State, Log: n.log,
		Facts: func() telemetry.Facts { return n.facts(n.group.Raft.Status()) },
	}
	stopServers := startAll(n.servePeers, n.serveControl, n.serveTelemetry, n.refreshOnChange, n.refreshOnApply,
		notifier.Run, n.pending.Run, n.configCheck.Run, n.mountCheck.Run, n.dnsCheck.Run, n.diskProbe.Run)
	n.joiner.Elsewhere = n.otherHosts(ctx)
	if err := n.joiner.CheckOriginal(ctx); err != nil {
		stopServers()
		return err
	}
	informants := membership.Informants{Contacts: n.joiner.Contacts.Members, // before the joiner runs
		Server: n.remote.API, Repositories: n.heartbeat.FindRecovery, Report: controlAPI{n}.Report}
	stopWorkers := startAll(n.runRunner, n.lease.Holder.Run, n.lease.ConfirmWithoutLeader, n.lease.ReportFailedRenewals,
		n.executor.CancelClosedSteps, n.localFile.Run, n.endpoints.Run, n.clusterInfo.Run, n.confirmRelease,
		n.joiner.Run, n.certificate.Run, n.duplicates.Run, n.hooks.Run, n.pooler.Run, n.heartbeat.Run, n.watchNames, n.watchHost,
		func(ctx context.Context) { n.removal.Run(ctx, n.joiner, informants) },
		func(ctx context.Context) { n.keepEscrow(ctx, false) }, func(ctx context.Context) { n.keepEscrow(ctx, true) },
		n.secrets.Run, n.sponsorHosts, n.remote.Run, n.remote.ReportLeaderless, n.exitBesideOldAgents, n.recordWritesSeen)
	stopLeading := startAll(n.lead)
	if n.deps.Ready != nil {
		n.deps.Ready()
	}
	n.log.Info("the agent is running",
		"id", n.self.ID, "address", n.self.Address, "version", n.deps.Version, "cluster", n.clusterID())

	var reason exitReason
	select {
	case reason = <-n.exits:
	case <-n.group.Raft.Done():
		reason = exitReason{err: n.group.Raft.Err()}
	case <-ctx.Done():
		reason = exitReason{stop: true, leave: n.leavesOnStop(), message: stopMessage}
	}
	n.log.Info("the agent is shutting down", "why", cmp.Or(reason.message, fmt.Sprint(reason.err)))
	if err := systemd.Stopping(); err != nil {
		n.log.Debug("cannot notify systemd of the shutdown", "error", err)
	}

	phases := lifecycle.Shutdown{
		Group: &n.group, Name: n.self.Name, BootID: n.bootID, Request: n.requestAtLeader, Log: n.log,
		Dismissed: n.lease.Holder.Dismissed, WhyNeeded: n.whyNeeded, LeaderReport: n.loop.Report,
		Lead: func() func() { return startAll(n.lead) },
	}
	if reason.leave { // needs a leader, which may be this node
		reason.err = phases.Leave(reason.message, n.awaitExit)
	}
	phases.RememberView()
	departed := errors.Is(reason.err, ErrDeparted)
	if departed {
		phases.AwaitDeparture()
	}
	stopLeading()
	if reason.orderly() {
		var absence *lifecycle.Absence
		if reason.stop && !reason.leave {
			if n.controller != nil {
				n.controller.AgentIsStopping()
			}
			n.reportStop()
			absence = &lifecycle.Absence{Reason: reason.message, Length: cmp.Or(reason.absence, n.cfg.Maintenance.Std())}
		}
		phases.HandOver(absence)
	}
	stopWorkers()
	marker.Close()
	if reason.stop {
		n.forgetWritesSeen()
	}
	if departed {
		if err := n.pooler.Stop(context.WithoutCancel(ctx)); err != nil {
			n.log.Warn("cannot stop the pooler", "error", err)
		}
		phases.StopGuard(n.guard.Quit)
	}
	if err := n.group.Raft.Close(); err != nil {
		n.log.Warn("Raft did not shut down cleanly", "error", err)
	}
	if reason.orderly() {
		if err := n.runner.EndStart(); err != nil {
			n.log.Warn("cannot record the clean shutdown", "error", err)
		}
	}
	stopServers()
	if reason.err == nil && reason.manual {
		return ErrStopped
	}
	return reason.err
}

// whyNeeded implements lifecycle.Shutdown.WhyNeeded.
func (n *node) whyNeeded(ctx context.Context) (string, error) {
	r, err := controlAPI{n}.Report(ctx)
	if err != nil {
		return "", err
	}
	self := r.View.Nodes[n.self.ID] // the leader's status of this node may predate the stop
	self.Status.Stopping, self.Status.DatabasesStay = true, n.databasesStay.Load()
	r.View.Nodes = maps.Clone(r.View.Nodes)
	r.View.Nodes[n.self.ID] = self
	return plan.WhyAgentNeeded(r, n.self.ID), nil
}

// leavesOnStop reports whether leave_on_terminate applies. It does not while the host is expected
// to go down and come back.
func (n *node) leavesOnStop() bool {
	s := n.group.State()
	return n.cfg.LeaveOnTerminate && !n.paused() && !s.Turns[n.self.ID].Away() && s.Shutdown == nil
}

// awaitExit waits up to timeout for another exit reason, and returns its error.
func (n *node) awaitExit(ctx context.Context, timeout time.Duration) (bool, error) {
	select {
	case reason := <-n.exits:
		return true, reason.err
	case <-n.group.Raft.Done():
		return true, n.group.Raft.Err()
	case <-time.After(timeout):
	case <-ctx.Done():
	}
	return false, nil
}

// startAll runs each task in a goroutine. stop cancels them and waits until they have returned.
func startAll(tasks ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, task := range tasks {
		running.Go(func() { task(ctx) })
	}
	return func() {
		cancel()
		running.Wait()
	}
}

func (n *node) runRunner(ctx context.Context) {
	if err := n.runner.Loop(ctx); err != nil {
		n.fail(fmt.Errorf("step runner: %w", err))
	}
}

// lead runs the reconcile loop whenever this node is the leader.
func (n *node) lead(ctx context.Context) {
	err := n.group.Raft.Lead(ctx, func(ctx context.Context, l cluster.Leader) error {
		if err := n.membership.CommitBootstrap(ctx, l, n.self); err != nil {
			return err
		}
		if !n.joiner.AwaitProofOfMove(ctx) {
			return nil
		}
		defer startAll(func(ctx context.Context) { n.membership.FollowAddresses(ctx, l) },
			n.removal.WhileMember(func(ctx context.Context) { n.publishNames(ctx, l) }))()
		n.loop.Lead(ctx, leader{l})
		return nil
	})
	if err != nil && ctx.Err() == nil {
		n.fail(err)
	}
}

// leader adapts cluster.Leader to reconcile.Leader.
type leader struct{ cluster.Leader }

func (l leader) Group() (map[model.NodeID]model.Suffrage, error) {
	servers, err := l.Configuration()
	if err != nil {
		return nil, err
	}
	group := make(map[model.NodeID]model.Suffrage, len(servers))
	for _, s := range servers {
		group[model.NodeID(s.ID)] = model.Suffrage(s.Suffrage)
	}
	return group, nil
}

// confirmRelease records the progress of an unconfirmed agent release until ctx is done.
func (n *node) confirmRelease(ctx context.Context) {
	for {
		status, changed := n.board.Refresh()
		if status.Leader != "" { // otherwise the state may be stale
			if err := n.runner.Prove(n.self.ID, n.group.State()); err != nil {
				n.log.Warn("cannot mark the agent upgrade as successful; the upgrade will be rolled "+
					"back if this error persists", "error", err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}
