package plan

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// shutdownCheckValid is how long the result of a service's check counts.
const shutdownCheckValid = time.Minute

// runShutdown stops and starts the whole cluster, as `stopped` in the desired state says. Ordinary
// repair does the start, and the restarted primary keeps its role as after any restart.
func runShutdown(c *facts.Cluster, p *proposal) {
	s := &c.State
	switch stopped := s.Shutdown.KeepsStopped(); {
	case s.Unmanaged != nil:
	case s.WantsStop() && !stopped:
		beginShutdown(c, p)
	case s.WantsStop():
		stopServices(c, p)
		for _, n := range c.Nodes { // the rule for members does not run
			if n.Member.Want == model.WantMaintenance {
				endMaintenance(c, p, n)
			}
		}
	case stopped && c.Steps.AnyOpen(func(st *model.Step) bool { return st.Op == model.OpShutdown && c.View.Nodes[st.Node].Reachable }):
		p.wait("shutdown", "", "the cluster will be started once the stops in progress have finished")
	case stopped:
		p.transition(model.Transition{Kind: model.TransitionShutdown, Shutdown: model.ShutdownStarting})
	case s.Shutdown != nil:
		awaitStart(c, p)
	}
}

// stoppable is a service that a shutdown stops.
type stoppable struct {
	node upgrade.Node
	model.Service
	status model.ServiceStatus
	wave   int // a service is stopped after those of lower waves
}

// stoppables returns the services in the order of their stops. The primary goes first, and sends
// its last writes to the replicas as it does. Tiers stop in the reverse order of their start.
func stoppables(c *facts.Cluster) (all []stoppable) {
	for _, n := range c.Nodes {
		for _, svc := range c.State.Members[n.ID()].Services { // includes the reserve of a major upgrade
			_, placed := c.State.Topology.Find(n.ID(), svc.Slot)
			if n.Member.Lost || n.Suffrage == "" || c.HasRoles() && !placed {
				continue
			}
			status, _ := c.View.Nodes[n.ID()].Status.Service(svc.Slot)
			all = append(all, stoppable{n, svc, status, -2*slices.Index(c.Tiers, svc.Tier) + facts.NumberPlacements(!n.Primary)})
		}
	}
	slices.SortStableFunc(all, func(a, b stoppable) int { return cmp.Compare(a.wave, b.wave) })
	return all
}

func (s stoppable) step(op model.Op) model.Step {
	return model.Step{Op: op, Node: s.node.ID(), Service: s.Slot}
}

// beginShutdown begins to stop the cluster once every running service has confirmed that nothing
// would be lost.
func beginShutdown(c *facts.Cluster, p *proposal) {
	if gate := whyNoShutdown(c); !gate.Open() {
		p.add(gate.Prefixed("the cluster will be stopped, but is waiting: ").Wait(""))
		return
	}
	for _, svc := range stoppables(c) {
		if !svc.status.Current().Running {
			continue
		}
		check, refusals := svc.step(model.OpCheckShutdown), []string(nil)
		last := c.Steps.AttemptsOf(check, 0).LastClosed()
		if last != nil && !last.Since.Before(c.State.Accepted.At) {
			refusals = last.Outcome.Result.Blockers
		}
		harm := disruption.Preview(c, disruption.Action{Kind: disruption.Shutdown, Node: svc.node.ID(), Slot: svc.Slot}).Gate
		if len(refusals) > 0 && harm.Open() {
			harm = upgrade.Closed("blocked", "on %s, %s", svc.node.Name(), strings.Join(refusals, "; ")).
				With(remedy.Repair(svc.node.Name(), "fix that"))
		}
		if !harm.Open() {
			p.add(wait("shutdown-refused", svc.node.ID(), "the cluster is not being stopped: %s", harm.Wait("").Cause()).
				With(harm.Remedy, remedy.Start()))
		}
		if last == nil || !last.Outcome.Done() || last.Since.Before(c.State.Accepted.At) ||
			c.Now.Sub(last.Outcome.Ended) >= shutdownCheckValid {
			p.attempt(c, check, 0)
		}
	}
	if len(p.steps)+len(p.waits) == 0 {
		p.transition(model.Transition{Kind: model.TransitionShutdown, Shutdown: model.ShutdownStopping})
	}
}

// whyNoShutdown returns what must end before the cluster is stopped.
func whyNoShutdown(c *facts.Cluster) upgrade.Gate {
	s := &c.State
	primary, _ := c.Node(s.Primary.Node)
	servesClients := func(p facts.Placed) bool { return p.Runs() && p.Traits.Clients }
	switch op := operation.Conflict(facts.Operations(c)&^operation.Starting, operation.TakeDown); {
	case op != nil:
		return explained("shutdown", op.Explain(s))
	case len(c.Updates()) > 0:
		return upgrade.Closed("shutdown", "a rollout is updating a node")
	case s.Major.In(model.MajorChecking):
		return upgrade.Closed("shutdown", "a major upgrade is about to be undone")
	case c.SinglePrimary && s.Primary.Epoch == 0 && s.Standby == nil, c.HasRoles() && (s.Topology == nil || !s.Topology.Created):
		return upgrade.Closed("shutdown", "the database has not been created yet")
	case s.Primary.Epoch > 0 && s.Standby == nil && !primary.View.Reachable:
		return upgrade.Closed("shutdown", "the primary %s is unreachable", primary.Name()).With(primary.Recovery())
	case c.PrimaryService().Up() && !c.PrimaryService().LastKnown().Running:
		return upgrade.Closed("shutdown", "the primary %s does not respond, so nothing can tell whether a stop would lose data",
			primary.Name()).With(remedy.Repair(primary.Name(), "fix the cause that `ferryman status` shows"))
	case slices.ContainsFunc(c.Nodes, c.IsReportLate) && c.Elapsed(s.Accepted.At) < facts.StallAfter:
		return upgrade.Closed("shutdown", "%s has not reported its status", firstNode(c.Nodes, c.IsReportLate).Name())
	case c.AnyPlaced(servesClients) && !c.AnyPlaced(func(p facts.Placed) bool { return servesClients(p) && p.IsRunning() }):
		return upgrade.Closed("shutdown", "no SQL node is running, so nothing can tell whether a stop would lose tables").
			With(remedy.Repair("", "repair one"))
	case c.Steps.AnyOpen(func(st *model.Step) bool {
		return st.Rule == model.RulePrimary || st.Op == model.OpAddGroup || st.Op == model.OpRedistribute
	}):
		return upgrade.Closed("shutdown", "an operation that must not be interrupted is running")
	}
	return upgrade.Gate{}
}

// stopServices stops the services wave by wave. It waits for an unreachable primary, and for other
// nodes until dead_after. A service that is started afterwards, as by such a node, is stopped
// again.
func stopServices(c *facts.Cluster, p *proposal) {
	shutdown := c.State.Shutdown
	var current *stoppable
	for _, svc := range stoppables(c) {
		stop := svc.step(model.OpShutdown)
		attempts, reachable := c.Steps.AttemptsOf(stop, shutdown.FirstStep), svc.node.View.Reachable
		marked := attempts.AnyDone() || shutdown.Phase == model.ShutdownStopped
		last := attempts.Last()
		justStopped := last != nil && last.Outcome.Done() && c.Now.Sub(last.Outcome.Ended) < facts.ReportGrace
		switch {
		case marked && (!reachable || !svc.status.Up() || justStopped):
		case !svc.node.Primary && c.IsOverdue(svc.node):
		case current != nil && (current.wave != svc.wave || c.HasRoles()): // a member of a group stops all of them
		case !reachable:
			p.add(wait("unreachable", svc.node.ID(), "the database on %s cannot be stopped: %s",
				svc.node.Name(), svc.node.Down).With(remedy.BringBack(svc.node.Name())))
			if svc.node.Primary {
				return
			}
		default:
			current = &svc
			p.attempt(c, stop, shutdown.FirstStep)
		}
	}
	if len(p.steps)+len(p.waits) == 0 && shutdown.Phase == model.ShutdownStopping {
		p.transition(model.Transition{Kind: model.TransitionShutdown, Shutdown: model.ShutdownStopped})
		return
	}
	p.add(wait("stopped", "", "the cluster is %s", shutdown.Phase).With(remedy.Start().To("start it")))
}

// awaitStart ends the shutdown once every node is back, so that a host that boots late is not
// replaced. A node that fails for other reasons is left to repair and to rollouts.
func awaitStart(c *facts.Cluster, p *proposal) {
	since, limit := c.State.Shutdown.Since, cmp.Or(c.State.HostPolicy().Timeout, model.DefaultTurnTime)
	absent := firstNode(c.Staying, func(n upgrade.Node) bool { return !n.View.Reachable })
	starting := firstNode(c.Serving, func(n upgrade.Node) bool {
		return n.Down != "" && (c.Elapsed(since) < facts.StallAfter || facts.IsMakingProgress(c, n))
	})
	switch missing := cmp.Or(absent, starting); {
	case missing == nil:
		p.transition(model.Transition{Kind: model.TransitionShutdown})
	case c.Elapsed(since) >= limit.Std():
		p.transition(model.Transition{Kind: model.TransitionShutdown, Reason: missing.Name() + " has not returned within " + limit.String()})
	case absent == nil: // a database that is still starting needs no operator
		p.wait("shutdown", missing.ID(), "the cluster is starting, and is waiting for %s: %s", missing.Name(), missing.Down)
	default:
		p.add(wait("shutdown", missing.ID(), "the cluster is starting, and is waiting for %s: %s",
			missing.Name(), missing.Down).With(missing.Recovery()))
	}
}
