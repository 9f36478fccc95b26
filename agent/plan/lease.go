package plan

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/internal/candidates"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// candidateGrace is how long a primary whose agent is stopping waits for a replica that is almost
// ready to take over. It is shorter than the time that the agent waits before it exits.
const candidateGrace = 5 * time.Second

// manageLease keeps the committed lease in line with the desired state. Manual failover has no
// lease. For automatic failover a lease is first offered, and is enforced once the primary holds it
// with its guard armed. It is suspended while stopped agents could not renew it.
func manageLease(c *facts.Cluster, p *proposal, n upgrade.Node) {
	lease, voters := c.State.Primary.Lease, c.View.Voters()
	if c.State.Accepted == nil {
		return
	}
	switch why, awaited := whySuspend(c, n), awaitedAgents(c, n); {
	case !c.AutomaticFailover() && lease != nil:
		p.transition(model.Transition{Kind: model.TransitionLease})
	case why != "":
		suspend(c, p, n, why)
	case c.State.Suspension != nil && awaited == "":
		p.transition(model.Transition{Kind: model.TransitionEndSuspension})
	case !c.AutomaticFailover():
	case lease == nil && voters < 3:
		p.add(wait("two-voters", "", "automatic failover is configured but not active: with %s, Raft loses its "+
			"quorum when one node fails", facts.Count(voters, "voter")).With(addVoter))
	case lease == nil && awaited != "":
		p.wait("lease", n.ID(), "automatic failover is suspended until %s is back", awaited)
	case lease == nil:
		offer := model.Lease{Length: c.LeaseTTL(), Longest: max(c.LeaseTTL(), c.State.Primary.Granted)}
		p.transition(model.Transition{Kind: model.TransitionLease, Node: n.ID(), Lease: &offer})
	default:
		if voters < 3 {
			risk := "no replica can take over automatically if the host of the primary " + n.Name() + " fails"
			if lease.Enforced && (voters > 1 || n.Suffrage != model.Voter) { // its lease depends on another node
				risk = "if a voter fails, the primary " + n.Name() + " may be fenced, and no failover will be possible"
			}
			p.add(wait("two-voters", n.ID(), "Raft has only %s: %s", facts.Count(voters, "voter"), risk).With(addVoter))
		}
		updateLease(c, p, n, *lease)
		moveLeaderOffPrimary(c, p, n)
	}
	commitSyncCount(c, p, n) // a restarted primary relies on it in manual mode too
}

// updateLease enforces the lease of the primary n as soon as that is safe, and extends it while
// its agent is away on purpose.
func updateLease(c *facts.Cluster, p *proposal, n upgrade.Node, current model.Lease) {
	next := current
	if !current.Enforced {
		pending := whyLeaseNotEnforced(c, n, current)
		p.add(pending)
		next.Enforced = pending == nil
	}
	switch {
	case isStoppingAgent(n):
		begin, pending, keepsRole := switchOverForStop(c, n)
		if p.add(pending); begin != nil {
			p.transition(*begin)
		} else if keepsRole != "" {
			coverMaintenance(c, p, n, keepsRole, &next)
		}
	case n.Member.Maintenance != nil: // the agent has stopped already
		p.add(awaitExtendedLease(c, n, next))
	case c.Updates()[n.ID()].Part == model.PartAgents:
		next.Length = max(c.LeaseTTL(), model.RestartLease)
	default:
		next.Length = c.LeaseTTL()
	}
	if next.Length != current.Length {
		next.Longest = max(current.Longest, next.Length)
	} else if current.Longest > current.Length && longerGrantsHaveEnded(c, n, current) {
		next.Longest = current.Length
	}
	if next != current {
		p.transition(model.Transition{Kind: model.TransitionLease, Node: n.ID(), Lease: &next})
	}
}

// longerGrantsHaveEnded reports whether the grants that exceed the lease's length have expired, or
// the primary n has given them up. The revision rules out a report from before those grants.
func longerGrantsHaveEnded(c *facts.Cluster, n upgrade.Node, l model.Lease) bool {
	shortened := model.LeaseStatus{Epoch: c.State.Primary.Epoch, Serial: l.Serial, Length: l.Length, Revision: l.Revision}
	held := n.View.Status.Lease
	return l.Revision > 0 && held != nil && *held == shortened || facts.LeaseLengthStableFor(c) >= l.Over()
}

// whyLeaseNotEnforced returns why the offered lease cannot be enforced on the primary n yet.
func whyLeaseNotEnforced(c *facts.Cluster, n upgrade.Node, offered model.Lease) *model.Wait {
	held := n.View.Status.Lease
	if !n.View.Reachable || held == nil || held.Epoch != c.State.Primary.Epoch || held.Serial != offered.Serial {
		var problem string
		if !n.View.Reachable {
			problem = "the node is unreachable"
		} else if problems := n.View.Status.Problems; len(problems) > 0 {
			problem = problems[0]
		}
		return wait("lease", n.ID(), "automatic failover will be active once the primary %s holds its lease "+
			"and its fencing watchdog (ferryman-guard) enforces that lease%s", n.Name(), upgrade.Detail(problem))
	}
	if !c.PrimaryService().Current().Writable || c.Steps.IsBecomingWritable(n.ID()) {
		return wait("lease", n.ID(), "automatic failover will be active once the primary %s accepts writes", n.Name())
	}
	primary := c.State.Primary
	if c.State.ForbidsLoss() && primary.SyncReplicas == 0 && !c.Steps.LastAttemptFailed(primary.Node, primary.Slot, model.OpSync) &&
		facts.ConfirmingReplicas(c) >= c.Confirms {
		return wait("lease", n.ID(), "automatic failover will be active once the synchronous replicas have caught up with %s", n.Name())
	}
	return nil
}

// switchOverForStop returns the switchover from the primary n, whose agent has announced that it
// will stop, or a wait for a candidate, or why n keeps its role. All are empty during a switchover.
func switchOverForStop(c *facts.Cluster, n upgrade.Node) (begin *model.Transition, pending *model.Wait, keepsRole string) {
	switch {
	case c.State.Frozen != nil:
		return nil, nil, "the cluster is frozen"
	case c.State.Switchover != nil:
		return nil, nil, ""
	case keepsRoleInTurn(c):
		return nil, nil, "it keeps the primary role during its host's turn"
	}
	to, why, ok := candidates.BestLossless(c, c.PrimaryService().Selected)
	if ok && n.View.Status.DatabasesStay { // the primary would stay down until its agent returns
		if gate := disruption.Preview(c, disruption.Action{Kind: disruption.Switchover, Node: to.ID()}).Gate; !gate.Open() {
			return nil, nil, gate.Wait("").Cause()
		}
	}
	switch name, activity := almostReadyCandidate(c); {
	case ok && c.LeaseEnforced():
		return &model.Transition{Kind: model.TransitionBeginSwitchover, Node: to.ID(),
			By: "the agent on " + n.Name() + " is stopping"}, nil, ""
	case name != "" && c.Now.Sub(n.Member.Maintenance.Began) < candidateGrace:
		return nil, wait("switchover-candidate", n.ID(), "the agent on the primary %s is stopping and is waiting to "+
			"switch over to %s, which %s", n.Name(), name, activity), ""
	}
	return nil, nil, cmp.Or(why, "automatic failover is not active yet")
}

// coverMaintenance extends lease to the end of the maintenance of the primary n, which keeps its
// role for the given reason. A host that never returns is then still failed over.
func coverMaintenance(c *facts.Cluster, p *proposal, n upgrade.Node, why string, lease *model.Lease) {
	remaining := model.Duration(n.Member.Maintenance.Until.Sub(c.Now)).Round(time.Second)
	if lease.Length < remaining {
		p.wait("switchover-candidate", n.ID(), "the agent on the primary %s is stopping and no replica can take over "+
			"(%s); the primary's lease is extended to %s", n.Name(), why, remaining)
		lease.Length = remaining
	}
}

// awaitExtendedLease returns a wait if the database of the primary n has gone down with its agent,
// so that writes are unavailable for as long as its extended lease postpones a failover.
func awaitExtendedLease(c *facts.Cluster, n upgrade.Node, lease model.Lease) *model.Wait {
	streams := func(o upgrade.Node) bool { return c.ServiceOn(o).Current().Streaming }
	if n.View.Reachable || !lease.Enforced || lease.Length <= c.LeaseTTL() || c.State.Failover != nil ||
		keepsRoleInTurn(c) || len(c.Serving) < 2 || slices.ContainsFunc(c.Serving, streams) {
		return nil
	}
	w := wait("failover-postponed", n.ID(), "the database on the primary %s was shut down without a switchover", n.Name())
	if lost := c.PrimaryService().LastKnown().Unreplicated; len(lost) > 0 {
		w.Reason += ", and a failover would lose " + strings.Join(lost, ", ")
	}
	return w.With(remedy.BringBack(n.Name()), remedy.ReplacePrimary(n.Name(), ""))
}

// almostReadyCandidate returns a replica that could be promoted shortly, and what it is doing.
func almostReadyCandidate(c *facts.Cluster) (name, activity string) {
	for _, n := range c.Serving {
		svc, ok := n.View.Status.Service(c.State.Primary.Slot)
		in := svc.Current()
		available := ok && !n.Primary && !n.Updating && n.Member.Want == model.WantActive && n.View.Reachable
		usable := svc.Up() && in.Initialised && !in.Diverged && svc.Unit.Unfit == "" && n.Settings.Promotable()
		switch {
		case !available || !usable || !disruption.Preview(c, disruption.Action{Kind: disruption.Switchover, Node: n.ID()}).Open():
		case in.Work != nil:
			return n.Name(), in.Work.What
		default:
			return n.Name(), "is about to start replicating"
		}
	}
	return "", ""
}

// moveLeaderOffPrimary transfers Raft leadership away from the primary's node. Losing that host
// would otherwise cost an election, followed by the new leader's wait for the longest lease.
func moveLeaderOffPrimary(c *facts.Cluster, p *proposal, n upgrade.Node) {
	busy := c.State.Switchover != nil || len(c.Updates()) > 0 || n.Member.Want != model.WantActive
	if !c.LeaseEnforced() || !n.Leader || busy || c.View.Voters() < 3 {
		return
	}
	if to, ok := upgrade.Heir(c.Nodes, n.ID()); ok {
		p.attempt(c, model.Step{
			Op: model.OpTransfer, Node: n.ID(), Args: model.Args{To: to}, Deadline: shortDeadline,
		}, 0)
	}
}
