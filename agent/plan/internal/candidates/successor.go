package candidates

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/election"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
	"ferryman/upgrade"
)

// rejectFor is how long a node that failed a switchover's preflight is not chosen automatically.
const rejectFor = 20 * time.Second

// Best returns the best switchover candidate for a primary that is to run target, or why there
// is none. It disregards what only the primary has.
func Best(c *facts.Cluster, target model.Target) (to upgrade.Node, why string, ok bool) {
	return bestOf(c, slices.Clone(c.Nodes), target, model.ConsentTo(model.CostUnreplicatedData))
}

// bestOf is Best among nodes, which it modifies.
func bestOf(c *facts.Cluster, nodes []upgrade.Node, target model.Target, consent model.Consent) (upgrade.Node, string, bool) {
	for i := range nodes {
		nodes[i].Rejected = whyRejected(c, nodes[i].ID(), consent)
	}
	return election.Successor(nodes, c.State.Primary, c.PrimaryService(), target)
}

// BestLossless is Best for a switchover that no operator has consented to.
func BestLossless(c *facts.Cluster, target model.Target) (to upgrade.Node, why string, ok bool) {
	if !c.PrimaryReachable() { // the switchover would be aborted at once
		return to, "the primary is unreachable", false
	}
	to, why, ok = Best(c, target)
	if gate := disruption.Preview(c, disruption.Action{Kind: disruption.Switchover, Node: to.ID()}).Harm(); !gate.Open() {
		return upgrade.Node{}, gate.Wait("").Cause(), false
	}
	return to, why, ok
}

// CanSwitchOver reports whether there is a replica that could eventually replace n.
func CanSwitchOver(c *facts.Cluster, n upgrade.Node, target model.Target) bool {
	can := len(c.Serving) > 1 && slices.ContainsFunc(c.Serving, func(other upgrade.Node) bool {
		return !other.Primary && other.Settings.Promotable()
	})
	if n.Primary && !can {
		_, _, can = Best(c, target)
	}
	return can
}

// ForRequest returns the node to which a requested switchover could begin now, or why
// there is none. If named is set, only that node is considered.
func ForRequest(c *facts.Cluster, named model.NodeID, consent model.Consent) (model.NodeID, string) {
	primary := c.PrimaryService()
	_, member := c.State.Members[named]
	switch {
	case facts.RoleChange(c) != "":
		return "", "a " + facts.RoleChange(c) + " is in progress"
	case !primary.Current().Writable:
		return "", "the primary is unreachable or not accepting writes"
	case named != "" && !member:
		return "", "the switchover candidate has left the cluster"
	}
	nodes := slices.DeleteFunc(slices.Clone(c.Nodes), func(n upgrade.Node) bool {
		return named != "" && n.ID() != named
	})
	for i, n := range nodes {
		if named != "" && n.Incompatible != "" {
			nodes[i].Incompatible, nodes[i].Settings.NeverPromote = "", false
		}
		if r, ok := c.State.NodeRequests[n.ID()]; ok {
			nodes[i].Down = "its " + r.Command() + " is pending"
		}
	}
	to, why, _ := bestOf(c, nodes, primary.Selected, consent)
	return to.ID(), why
}

// SwitchoverJustFailed reports whether a fence, verify or other step of the primary rule failed on
// one of nodes within ReportGrace.
func SwitchoverJustFailed(c *facts.Cluster, nodes ...model.NodeID) bool {
	return slices.ContainsFunc(nodes, func(id model.NodeID) bool {
		return c.Steps.PrimaryRuleFailedAfter(id, c.Now.Add(-facts.ReportGrace))
	})
}

// CandidateRejection returns why a switchover's closed preflight rules its node out, or "".
func CandidateRejection(c *facts.Cluster, check *model.Step) string {
	switch o := check.Outcome; {
	case len(o.Result.Blockers) > 0:
		return c.Name(check.Node) + " cannot serve as the primary: " + strings.Join(o.Result.Blockers, "; ")
	case !o.Done() && check.Attempt >= facts.MaxAttempts:
		return "the preflight check on " + c.Name(check.Node) + " failed: " + o.Reason
	}
	return ""
}

// whyRejected returns why a node would fail or recently failed a switchover's preflight, or "".
func whyRejected(c *facts.Cluster, id model.NodeID, consent model.Consent) string {
	if c.IsReportedLost(id) {
		return "its host was reported as lost within provision_timeout, so the provisioner may still destroy it"
	}
	if awaitsCertificate(c, id) {
		return "it has not reported its certificate yet"
	}
	harm := disruption.Preview(c, disruption.Action{Kind: disruption.Switchover, Node: id, Consent: consent}).Harm()
	why := cmp.Or(harm.Reason, whyNotRetried(c, id))
	if last := c.Steps.LastCandidateCheck(id); why == "" && last != nil && c.Now.Sub(last.Outcome.Ended) < rejectFor {
		return CandidateRejection(c, last)
	}
	return why
}

// awaitsCertificate reports whether a node that has just become healthy lacks the certificate that
// the primary has. That is a matter of moments, but its preflight would rule it out for rejectFor.
func awaitsCertificate(c *facts.Cluster, id model.NodeID) bool {
	ca := c.State.DatabaseCA
	return ca != nil && c.State.TLSPolicy().Managed && ca.Nodes[id].Issuer == "" && ca.Nodes[c.State.Primary.Node].Issuer != "" &&
		c.Elapsed(c.View.Nodes[id].HealthySince) < 2*facts.ReportGrace
}

// whyNotRetried returns why an aborted switchover is not repeated with the given candidate yet, or
// "". Each attempt interrupts writes, and another candidate gets its turn first.
func whyNotRetried(c *facts.Cluster, id model.NodeID) string {
	aborted := c.Steps.AbortedFences(c.Now.Add(-facts.CrashWindow))
	if len(aborted) == 0 || c.PrimaryService().LastKnown().Refuses != "" {
		return ""
	}
	last, delay := aborted.Last(), facts.ReportGrace<<min(2*(len(aborted)-1), 6)
	if steplog.Failed(c.Steps.LastClosed(id, last.Service, model.OpVerify, last.ID)) {
		delay += facts.ReportGrace
	}
	if next := last.Outcome.Ended.Add(delay); c.Now.Before(next) {
		return fmt.Sprintf("the last switchover was aborted (see `ferryman events`), and the next attempt is at %s",
			facts.Clock(next))
	}
	return ""
}

// IsStoppedForSwitchover reports whether a service is down, or about to be, because its engine
// fences by shutting down (Traits.FenceStops). Nothing may start it until the switchover has been
// committed or aborted.
func IsStoppedForSwitchover(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) bool {
	sw := c.State.Switchover
	return isSwitchingFrom(c, n) && sw.Back == "" && sw.Slot == svc.Slot && svc.Traits.FenceStops &&
		len(c.Steps.Attempts(n.ID(), svc.Slot, model.OpFence, sw.FirstStep)) > 0
}

// IsBeingRestored reports whether n is the primary of an aborted switchover. Its database is
// restarted unchanged, even if a rollout has another target for it.
func IsBeingRestored(c *facts.Cluster, n upgrade.Node) bool {
	return isSwitchingFrom(c, n) && c.State.Switchover.Back != ""
}

func isSwitchingFrom(c *facts.Cluster, n upgrade.Node) bool {
	sw := c.State.Switchover
	return sw != nil && !sw.Committed && sw.From == n.ID()
}

// OldPrimaryMayHaveRegressed reports whether the old primary of sw has not been writable since it
// was last started, so that it may have less than it once wrote. An unfence does not count: it does
// not make a restarted server writable.
func OldPrimaryMayHaveRegressed(c *facts.Cluster, sw *model.Switchover) bool {
	start := c.Steps.UnpromotedStart(sw.From, sw.Slot)
	if written := c.View.Written; written.Epoch == c.State.Primary.Epoch {
		// The first condition covers a start by hand, which leaves no step.
		return sw.Began.Sub(written.At) > facts.ReportGrace || start != nil && !written.At.After(start.Outcome.Ended)
	}
	return start != nil || c.Steps.RestartedSince(c.Steps.LastSuccess(sw.From, sw.Slot, model.OpPromote))
}

// BetterCandidate returns why another node is or may be ahead of both sw's candidate and the old
// primary, whose data end at final, or "". That happens if the primary lost writes in a restart.
func BetterCandidate(c *facts.Cluster, sw *model.Switchover, final model.Result) string {
	to, _ := c.Node(sw.To)
	most, _ := c.LiveInstance(to)
	if !facts.IsAhead(c, most, facts.InstanceAt(final.Place())) {
		most = facts.InstanceAt(final.Place())
	}
	v := facts.CompareWithReplicas(c, sw.To, most, !OldPrimaryMayHaveRegressed(c, sw))
	if v.Outcome == election.Promote && v.Node != sw.To {
		return fmt.Sprintf("node %s is ahead of both the switchover candidate and the old primary %s (fenced at %s)",
			c.Name(v.Node), c.Name(sw.From), final.Place())
	}
	return v.Reason
}
