package plan

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/election"
	"ferryman/agent/plan/internal/candidates"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
	"ferryman/model/remedy"
)

// A failover makes sure that the old primary accepts no writes, asks the nodes for their positions
// and commits a new epoch for the best one. That ends the failover; restorePrimary then promotes
// the new primary like any other. docs/development/planner.md has the diagram.

// failover is the failover in progress, with the facts that all its phases need.
type failover struct {
	*model.Failover
	c        *facts.Cluster
	fences   steplog.Attempts
	election candidates.Election // has no answers until the fence is committed
	verdict  election.Verdict
	// skipsOldPrimary is set while the survey leaves out the old primary.
	skipsOldPrimary bool
}

// runFailover advances the failover in progress. Its phase is never stored: each case derives one
// from the replicated state and the leader's view.
func runFailover(c *facts.Cluster, p *proposal) {
	f := failover{Failover: c.State.Failover, c: c, election: candidates.NewElection(c)}
	f.verdict = f.election.Verdict()
	f.fences = c.Steps.Attempts(f.From, f.Slot, model.OpFence, f.FirstStep)
	fenced := f.Proof != ""
	if fenced { // answers are kept current in every phase after the fence
		f.skipsOldPrimary = f.canSkipOldPrimary()
		f.askForPositions(p)
	}
	reloading := firstNode(c.Nodes, f.awaitsReload)
	switch v := f.verdict; {
	case !fenced && !c.AutomaticFailover() && f.By == "" && len(f.fences) == 0:
		p.transition(model.Transition{Kind: model.TransitionAbortFailover, Reason: "failover.mode was changed to manual"})
	case !fenced && (f.fenceConfirmed() || f.leaseExpired()):
		p.transition(model.Transition{Kind: model.TransitionFenced, Node: f.From, Expired: !f.fenceConfirmed()})
	case !fenced: // the old primary may still accept writes
		f.fence(p)
	case f.awaitsAnswers():
		p.wait("survey", "", "the failover is collecting the nodes' replication positions to find the "+
			"most advanced replica")
	case reloading != nil:
		p.add(wait("survey", reloading.ID(), "the failover is waiting for %s, which had later writes before it restarted, "+
			"to load its data", reloading.Name()).
			With(remedy.RunFor(model.RequestFailover, model.AnyNode).To("promote another node and give them up")))
	case v.Outcome == election.Promote && f.lateAfterRestart() != nil:
		late := f.lateAfterRestart()
		p.wait("survey", late.ID(), "all databases have been down, so the failover is waiting up to %s for %s, "+
			"which may have later writes", restartPatience, late.Name())
	case v.Outcome == election.Promote && f.KeepsWrites && f.election.MayLoseWrites(v.Node):
		f.verdict.Reason = c.Name(v.Node) + " is not known to have every acknowledged write"
		f.askOperator(p)
	case v.Outcome == election.Promote:
		f.commit(p)
	case v.Outcome == election.CatchUp:
		f.catchUp(p)
	default:
		f.askOperator(p)
	}
}

// fenceConfirmed reports whether the old primary's agent or an operator has confirmed that it
// accepts no writes. The operator's confirmation is ignored while the agent reports the opposite.
func (f failover) fenceConfirmed() bool {
	svc := f.c.PrimaryService()
	alive := svc.Up() && (svc.Current().Writable || facts.MayBeServing(svc.Current()))
	return f.Dead && !alive || slices.ContainsFunc(f.fences, func(st model.Step) bool {
		return st.Args.Kill && st.Outcome.Done()
	})
}

// leaseExpired reports whether this leader has stopped renewing the old primary's lease for long
// enough that no grant can still be valid. A lease that is only offered stops no writes.
func (f failover) leaseExpired() bool {
	return f.c.LeaseEnforced() && f.c.View.Lease.Closed == f.FirstStep && leaseRemaining(f.c) == 0
}

// leaseRemaining returns how long a grant of the primary's lease, which must exist, can be valid.
func leaseRemaining(c *facts.Cluster) time.Duration {
	return max(0, c.State.Primary.Lease.Over()-c.View.Lease.Quiet.Std())
}

// describeExtendedLease returns when the primary's lease expires if it has been extended far beyond
// leaseTTL, or "".
func describeExtendedLease(c *facts.Cluster) string {
	if !c.LeaseEnforced() || c.State.Primary.Lease.Longest <= model.MaxLeaseTTL || leaseRemaining(c) == 0 {
		return ""
	}
	return fmt.Sprintf("its lease was extended for maintenance, so no replica can be promoted before %s (in %s)",
		facts.Clock(c.Now.Add(leaseRemaining(c))), leaseRemaining(c).Round(time.Second))
}

// fence waits for the lease to expire and, if the old primary's agent is reachable, shortens that
// wait by having it fence the database.
func (f failover) fence(p *proposal) {
	c := f.c
	switch extended := describeExtendedLease(c); {
	case extended != "":
		p.add(wait("lease", f.From, "the failover is waiting for the old primary %s: %s", c.Name(f.From), extended).
			With(replaceLostPrimary(c)))
	case c.LeaseEnforced():
		p.wait("lease", f.From, "the failover is waiting for the lease of the old primary %s to expire in %s",
			c.Name(f.From), leaseRemaining(c).Round(time.Millisecond))
	case f.Cause == model.CauseForced:
		p.add(wait("step", f.From, "the failover is fencing the old primary %s", c.Name(f.From)).
			With(remedy.ReplacePrimary(c.Name(f.From), "").If("that keeps failing")))
	default:
		p.add(wait("step", f.From, "the failover is fencing the old primary %s", c.Name(f.From)).
			With(remedy.Manual(model.ActionStop, c.Name(f.From), "stop its database or power off its host").If("that keeps failing")))
	}
	if n, _ := c.Node(f.From); n.View.Reachable {
		f.cancelObsoleteSteps(p, f.From, 0)
		p.attempt(c, model.Step{
			Op: model.OpFence, Node: f.From, Service: f.Slot, Deadline: c.Policy.WriteBudget,
			Args: model.Args{Epoch: c.State.Primary.Epoch, Kill: true},
		}, f.FirstStep)
	}
}

// catchUp has the candidate replicate from a replica that is ahead but may never be promoted. The
// survey then asks the candidate again. After repeated failures it also asks for an operator.
func (f failover) catchUp(p *proposal) {
	c := f.c
	source, _ := c.Node(f.verdict.Ahead)
	target := f.verdict.Node
	p.wait("catching-up", target, "the failover candidate %s is fetching the last writes from %s, which is "+
		"ahead but may not be promoted", c.Name(target), source.Name())
	attempts := c.Steps.Attempts(target, f.Slot, model.OpFollow, f.Survey)
	if last := attempts.LastClosed(); last == nil || c.Now.Sub(last.Outcome.Ended) >= facts.Backoff(len(attempts)) {
		p.attempt(c, model.Step{
			Op: model.OpFollow, Node: target, Service: f.Slot, Deadline: minuteDeadline,
			Args: model.Args{Engine: c.Engine, From: c.ServiceOn(source).Address, Epoch: c.State.Primary.Epoch},
		}, f.Survey)
	}
	if len(attempts) > facts.MaxAttempts {
		f.askOperator(p)
	}
}

// askOperator reports why no node can be promoted without an operator.
func (f failover) askOperator(p *proposal) {
	nodes := append(f.election.Positions(), f.election.Unanswered()...)
	w := wait("failover-candidate", "", "no node can safely replace the primary %s: %s (%s)",
		f.c.Name(f.From), f.verdict.Reason, strings.Join(nodes, "; "))
	p.add(adviseOnPrimary(f.c, w, f.verdict.Remedy, remedy.Manual(model.ActionBringBack, "", "bring more nodes back"),
		remedy.ForceFailover(model.AnyNode)))
}

// commit gives the next epoch to the winner, and records the evidence and any data loss.
func (f failover) commit(p *proposal) {
	winner := f.verdict.Node
	evidence := append([]string{f.Why, f.Proof}, f.election.Positions()...)
	var passedOver model.NodeID
	if winner != f.From && (f.skipsOldPrimary || f.Cause == model.CauseForced) {
		passedOver = f.From
	}
	var loss string
	kept := f.election.KeepsAcknowledgedWrites(winner)
	if kept.Proven() {
		evidence = append(evidence, kept.String())
	} else if loss = f.election.DataLoss(winner); loss != "" {
		evidence = append(evidence, loss)
	}
	p.transition(model.Transition{
		Kind: model.TransitionPrimary, Node: winner, Slot: f.Slot, Epoch: f.c.State.Primary.Epoch + 1,
		PassedOver: passedOver, Kept: kept, Lost: loss != "", Reason: strings.Join(evidence, "; "),
	})
}
