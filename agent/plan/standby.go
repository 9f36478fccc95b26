package plan

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/election"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/ancestry"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// A standby cluster has no primary, and each of its nodes follows the source cluster by itself. It
// therefore needs no failover. See docs/decisions/0022-standby-cluster.md.

const (
	// promotionCheckValid is how long a passed check allows a promotion.
	promotionCheckValid = 30 * time.Second
	// replayPatience is how long an unplanned promotion waits for a replay that makes no progress.
	replayPatience = 10 * time.Second
	// demotionRestart is how long rollouts wait for a demoted primary to restart.
	demotionRestart = time.Minute
)

type standbyNode struct {
	upgrade.Node
	svc model.ServiceStatus
}

// standbyNodes returns the reachable nodes that follow the source and whose data are usable.
func standbyNodes(c *facts.Cluster) (nodes []standbyNode) {
	for n, svc := range facts.Services(c.Serving) {
		in := svc.LastKnown()
		follows := in.Running && in.Initialised && in.Epoch == c.State.Standby.Epoch
		if n.View.Reachable && follows && !in.Writable && !needsNewCopy(c, *n, in) && !c.IsClaimed(n.ID(), operation.Database) {
			nodes = append(nodes, standbyNode{*n, *svc})
		}
	}
	return nodes
}

// needsNewCopy reports whether a standby node must be cloned again to follow the source. A node
// that is fenced in the standby cluster's own epoch was promoted by hand, so it must be.
func needsNewCopy(c *facts.Cluster, n upgrade.Node, in model.Instance) bool {
	return c.State.IsSuperseded(n.ID()) || in.Epoch == c.State.Standby.Epoch && (in.Diverged || in.Fenced)
}

// runStandby keeps a standby cluster read-only, and promotes it when the desired state says so.
func runStandby(c *facts.Cluster, p *proposal) {
	if c.State.Standby == nil {
		if c.State.WantsDemotion() {
			p.add(whyNotDemoting(c))
		}
		return
	}
	if fencePromotedStandbys(c, p); len(p.waits) > 0 {
		return // a promotion would add a second writable server
	}
	if why := c.State.CancelledPromotion(); why != "" {
		p.wait("promotion-cancelled", "", "%s", why)
	}
	nodes := standbyNodes(c)
	switch final := c.State.Standby.Final; {
	case c.State.PromotionExpired(c.Now):
		p.transition(model.Transition{Kind: model.TransitionExpirePromotion})
	case !c.State.Initialised && len(nodes) > 0:
		doc, svc := c.State.Accepted.Document, nodes[0].svc
		release := doc.Releases[model.ReleaseKey(c.Engine, svc.Selected.Version)]
		p.transition(model.Transition{Kind: model.TransitionStandbySeeded, Node: nodes[0].ID(),
			Goal: model.Goal{Generation: doc.Generation, Target: svc.Selected, Release: release}})
	case !c.State.Initialised:
		p.wait("standby-seeding", "", "this standby cluster is waiting for its first node to clone the source "+
			"cluster's database")
	case c.State.ReplacedBy != "":
		p.wait("standby-demoted", "", "%s", c.State.ExplainReplacement())
	case c.State.PendingPromotion() != nil:
		promoteCluster(c, p, nodes)
	case final != nil && !slices.ContainsFunc(nodes, func(n standbyNode) bool { return ancestry.Lead(n.svc.LastKnown().Place(), *final) > 0 }):
		p.wait("standby-demoted", "", "this cluster was demoted to a standby; to promote the other cluster "+
			"without data loss, set standby.promote.at to %s in that cluster's desired state", final.Token())
	}
}

// fencePromotedStandbys stops members that were promoted by hand. A database that has never been a
// member is left alone.
func fencePromotedStandbys(c *facts.Cluster, p *proposal) {
	for n, svc := range facts.Services(c.Nodes) {
		// A report from the former primary can be older than its fence.
		if in := svc.Current(); in.Writable && in.Epoch == c.State.Standby.Epoch {
			p.wait("stray-primary", n.ID(), "%s is accepting writes in a standby cluster; fencing it", n.Name())
			p.attempt(c, model.Step{
				Op: model.OpFence, Node: n.ID(), Service: svc.Slot, Args: model.Args{Epoch: in.Epoch},
			}, 0)
		}
	}
}

// promoteCluster checks the most advanced node, and then makes it the primary.
func promoteCluster(c *facts.Cluster, p *proposal, nodes []standbyNode) {
	final, planned := model.ParsePlaceToken(c.State.StandbyPolicy().Promote.At)
	best, w := promotionCandidate(c, nodes, planned)
	if w != nil {
		p.add(w)
		return
	}
	waiting := func(format string, args ...any) {
		p.wait("standby-promotion", best.ID(), "the promotion of %s is waiting: %s", best.Name(), fmt.Sprintf(format, args...))
	}
	in, check := best.svc.LastKnown(), c.State.PromotionCheck(best.ID())
	switch checked := check != nil && check.Outcome.Done(); {
	case planned && ancestry.Lead(final, in.Place()) > 0:
		waiting("the node is still catching up; its replication position is %s and must reach %s", in.Place(), final)
	case planned && ancestry.Lead(in.Place(), final) > 0:
		waiting("the node's replication position (%s) is beyond standby.promote.at (%s); copy that "+
			"value again from the demoted cluster's `ferryman status` or, if the source cluster has accepted "+
			"writes since, demote it again", in.Place(), final)
	case checked && len(check.Outcome.Result.Blockers) == 0 && c.Now.Sub(check.Outcome.Ended) < promotionCheckValid:
		transition := model.Transition{Kind: model.TransitionPromoteCluster, Node: best.ID(), Slot: best.svc.Slot}
		if !planned {
			transition.Reason = describeStandbyLoss(c, best)
		}
		p.transition(transition)
	default:
		since := c.State.Standby.FirstStep
		if checked && len(check.Outcome.Result.Blockers) > 0 {
			waiting("%s", check.Outcome.Result.Blockers[0])
			checks := len(c.Steps.Attempts(best.ID(), best.svc.Slot, model.OpPreflight, since))
			if c.Now.Sub(check.Outcome.Ended) < facts.Backoff(1+checks/4) {
				return
			}
		}
		p.attempt(c, model.Step{Op: model.OpPreflight, Node: best.ID(), Service: best.svc.Slot, Args: model.Args{
			Standby: true, Epoch: c.State.Standby.Epoch + 1, History: final.History, Position: final.Position,
		}}, since)
	}
}

// describeStandbyLoss returns what is known of the writes that an unplanned promotion gives up.
func describeStandbyLoss(c *facts.Cluster, best standbyNode) string {
	var known []string
	if d := best.svc.LastKnown().Detail; d != nil && !d.Committed.IsZero() {
		known = append(known, "the last transaction replicated from the source cluster was committed at "+
			d.Committed.UTC().Format(time.RFC3339Nano))
	}
	for _, n := range c.Serving {
		svc, _ := n.View.Status.Service(best.svc.Slot)
		if in := svc.LastKnown(); !n.View.Reachable {
			known = append(known, n.Name()+" is unreachable and may have more recent data")
		} else if ancestry.Lead(in.Place(), best.svc.LastKnown().Place()) > 0 {
			known = append(known, fmt.Sprintf("%s is further ahead (at %s) but may not be promoted", n.Name(), in.Place()))
		}
	}
	return strings.Join(known, "; ")
}

// isSwitchingSites reports whether a promotion is pending, or the former primary is restarting
// after a demotion. A promotion does not count while every candidate keeps crashing or awaits its
// clone for a major upgrade, because only a rollout may be able to repair them.
func isSwitchingSites(c *facts.Cluster) bool {
	standby := c.State.Standby
	if standby == nil || !c.State.Initialised {
		return false
	}
	restarting := slices.ContainsFunc(c.Serving, func(n upgrade.Node) bool {
		return n.View.Reachable && slices.ContainsFunc(n.View.Status.Services, func(svc model.ServiceStatus) bool {
			return svc.LastKnown().Epoch != standby.Epoch || svc.LastKnown().Role != model.RoleReplica
		})
	})
	hasCandidate := slices.ContainsFunc(c.Serving, func(n upgrade.Node) bool {
		crashes := func(svc model.ServiceStatus) bool { return !svc.Up() && keepsFailing(c, n, svc) }
		return n.Settings.Promotable() && !c.IsDead(n) && !c.State.Major.Holds(n.ID()) && !facts.AnyService(n, crashes)
	})
	return c.State.PendingPromotion() != nil && hasCandidate ||
		standby.Final != nil && restarting && c.Now.Sub(standby.Since) < demotionRestart
}

// strayStandby returns a running service of n that does not follow the source of a standby cluster.
func strayStandby(c *facts.Cluster, n upgrade.Node) (model.ServiceStatus, bool) {
	for _, svc := range n.View.Status.Services {
		if in := svc.LastKnown(); c.State.Standby != nil && in.Running &&
			(!in.Initialised || in.Epoch != c.State.Standby.Epoch || needsNewCopy(c, n, in)) {
			return svc, true
		}
	}
	return model.ServiceStatus{}, false
}

// promotionCandidate returns the most advanced node that may be promoted. Without a final position,
// any node that has not reported yet, or is still replaying WAL, could be that one.
func promotionCandidate(c *facts.Cluster, nodes []standbyNode, planned bool) (standbyNode, *model.Wait) {
	for _, n := range c.Serving {
		patient := !n.View.Reachable || c.Elapsed(c.State.Accepted.At) < facts.StallAfter // it may keep crashing
		if !planned && c.IsReportLate(n) && patient {
			return standbyNode{}, wait("standby-promotion", n.ID(), "the promotion of the standby cluster is waiting for %s to report its status", n.Name())
		}
	}
	var e election.Evidence
	anyIntact := slices.ContainsFunc(nodes, func(n standbyNode) bool { return n.svc.LastKnown().Damaged == "" && n.Settings.Promotable() })
	for _, n := range nodes {
		in := n.svc.LastKnown()
		moving := in.Work != nil && !n.View.Moved.IsZero() && c.Elapsed(n.View.Moved) < replayPatience
		if !planned && in.History == "" && moving && n.Settings.Promotable() {
			return standbyNode{}, wait("standby-promotion", n.ID(),
				"the promotion is waiting for %s to replay its WAL", n.Name())
		}
		node := election.NewNode(n.Member, n.Settings, n.svc)
		node.Candidate = node.Candidate && !node.Inactive && !n.Updating && in.History != "" && in.Refuses == ""
		node.Candidate = node.Candidate && (in.Damaged == "" || !anyIntact)
		e.Nodes = append(e.Nodes, node)
	}
	v := election.Decide(e, election.Policy{Consent: true}) // the desired state gives it
	if v.Outcome != election.Promote {
		return standbyNode{}, wait("standby-promotion", "", "the promotion of the standby cluster is "+
			"waiting until a node that is eligible for promotion has replayed all the changes that it received; "+
			"`ferryman nodes` shows which nodes need to be brought back")
	}
	return nodes[slices.IndexFunc(nodes, func(n standbyNode) bool { return n.ID() == v.Node })], nil
}

// followSource is the repair of a running database in a standby cluster.
func followSource(c *facts.Cluster, p *proposal, n upgrade.Node, svc model.ServiceStatus) {
	in, epoch := svc.LastKnown(), c.State.Standby.Epoch
	st := onService(c, model.OpFollow, n.ID(), svc.Slot, svc.Selected)
	st.Args.Standby, st.Args.Epoch = true, epoch
	switch {
	case in.Initialised && in.Epoch == 0:
		if w := whyNotAdoptedAsStandby(c, n, in, p.steps); w != nil {
			p.add(w)
			return
		}
	case in.Writable && in.Epoch == epoch: // runStandby fences it
		return
	case !in.Initialised || needsNewCopy(c, n, in):
		if w := whyNotSeeded(c, n, svc); w != nil {
			p.add(w)
			return
		}
		st.Op, st.Args.Force = model.OpClone, in.Initialised
		if st.Args.Force && in.PreservedCopies() >= disruption.MaxClones {
			p.add(wait("repair-exhausted", n.ID(), "%s must be re-cloned from the source cluster (%s), but already has %d "+
				"preserved data directories", n.Name(), in.Reason, in.PreservedCopies()).With(removePreserved(n.Name())))
			return
		}
		failed := c.Steps.CostlyCloneFailures(n.ID(), svc.Slot)
		if delay := costlyBackoff(c, failed); delay > 0 {
			p.wait("backoff", n.ID(), "%d clones of %s have failed after reading from the source cluster, so the next is "+
				"in %s: %s", len(failed), n.Name(), delay, failed.LastReason())
			return
		}
		// Several base backups at once would burden the source and the link between the sites.
		if other := busyWith(c, model.OpClone, p.steps); other != "" && other != n.ID() {
			p.wait("standby-seeding", n.ID(), "%s will clone the source cluster's database once %s has finished cloning it", n.Name(), c.Name(other))
			return
		}
	case in.Epoch == epoch:
		return
	}
	p.attempt(c, st, c.State.Standby.FirstStep)
}

// whyNotAdoptedAsStandby returns why an existing database cannot join the standby cluster now, or
// nil. Joining restarts it, so one node goes at a time.
func whyNotAdoptedAsStandby(c *facts.Cluster, n upgrade.Node, in model.Instance, proposed []model.Step) *model.Wait {
	restarting := slices.ContainsFunc(c.Serving, func(other upgrade.Node) bool {
		return other.View.Reachable && slices.ContainsFunc(other.View.Status.Services, func(s model.ServiceStatus) bool {
			return s.LastKnown().Epoch == c.State.Standby.Epoch && !s.LastKnown().Running
		})
	})
	switch other := busyWith(c, model.OpFollow, proposed); {
	case in.Writable:
		return wait("foreign-data", n.ID(), "%s has a database that accepts writes, so it cannot join a standby "+
			"cluster", n.Name()).With(discardData(n.Name()))
	case in.Adoption == nil:
		return wait("foreign-data", n.ID(), "the existing database on %s has not been checked yet, so "+
			"it cannot join the standby cluster yet", n.Name())
	case len(in.Adoption.Wrong) > 0:
		return wait("foreign-data", n.ID(), "the database on %s cannot join the standby cluster: %s", n.Name(), in.Adoption.Wrong[0])
	case restarting || other != "" && other != n.ID():
		return wait("standby-seeding", n.ID(), "the database on %s is waiting to join the standby cluster, because "+
			"nodes join one at a time", n.Name())
	}
	return nil
}

// busyWith returns a reachable node on which op is running or has been proposed, or "".
func busyWith(c *facts.Cluster, op model.Op, proposed []model.Step) model.NodeID {
	for st := range c.Steps.Open() {
		if st.Op == op && c.View.Nodes[st.Node].Reachable {
			return st.Node
		}
	}
	if i := slices.IndexFunc(proposed, func(st model.Step) bool { return st.Op == op }); i >= 0 {
		return proposed[i].Node
	}
	return ""
}
