package plan

import (
	"slices"
	"strings"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// rejectFor is how long a node that failed a switchover's preflight is not chosen automatically.
const rejectFor = 20 * time.Second

// isCandidateCheck reports whether st is a switchover's preflight, not a rollout's or a failover's.
func isCandidateCheck(st ferryman.Step) bool {
	return st.Op == ferryman.OpPreflight && st.Args.Epoch > 0 && !st.Args.Alone
}

// checkCandidate asks the candidate's engine whether it can serve as the primary, while aborting
// still costs no write downtime. It returns whether the check has passed, or why it has failed.
func (x *situation) checkCandidate(p *proposal, sw *ferryman.Switchover, to upgrade.Node) (passed bool, why string) {
	svc, _ := to.View.Status.Service(sw.Slot)
	if !x.primaryService().Instance.Writable || !svc.Traits.Can(ferryman.OpPreflight) {
		return true, ""
	}
	if why := x.standingBlocker(sw.From); why != "" {
		return false, why
	}
	for _, n := range x.serve { // the other replicas must be able to change their source
		if why := x.standingBlocker(n.ID()); why != "" && n.ID() != sw.To {
			p.wait("blocked", n.ID(), "the switchover is waiting: %s", why)
			return false, ""
		}
	}
	check := ferryman.Step{Op: ferryman.OpPreflight, Node: sw.To, Service: sw.Slot,
		Deadline: x.policy.SwitchoverTimeout,
		Args:     ferryman.Args{Engine: x.engine, Epoch: x.s.Primary.Epoch + 1}}
	if last := newest(x.asked(check, sw.FirstStep)); last != nil {
		if why = x.rejection(last); why != "" || last.Outcome.Done() {
			return why == "", why
		}
	}
	x.again(p, check, sw.FirstStep)
	return false, ""
}

// standingBlocker returns a node's blocker that is also a warning, such as an invalid
// configuration. It lasts until an operator acts. It never prevents leaving an unhealthy primary.
func (x *situation) standingBlocker(id ferryman.NodeID) string {
	node := x.v.Nodes[id]
	svc, _ := node.Status.Service(x.s.Primary.Slot)
	for _, why := range svc.Instance.Blockers {
		if node.Reachable && slices.Contains(svc.Instance.Warnings, why) &&
			svc.Instance.Healthy && x.primaryService().Instance.Healthy {
			return "on " + x.name(id) + ", " + why
		}
	}
	return ""
}

// rejection returns why a closed candidate check rules its node out, or "".
func (x *situation) rejection(check *ferryman.Step) string {
	switch o := check.Outcome; {
	case len(o.Result.Blockers) > 0:
		return x.name(check.Node) + " cannot serve as the primary: " + strings.Join(o.Result.Blockers, "; ")
	case !o.Done() && check.Attempt >= attempts:
		return "the preflight on " + x.name(check.Node) + " failed: " + o.Reason
	}
	return ""
}

// rejected returns why a node would fail or recently failed a candidate check, or "".
func (x *situation) rejected(id ferryman.NodeID) string {
	if why := x.standingBlocker(x.s.Primary.Node); why != "" {
		return why
	}
	last := x.lastClosed(id, x.s.Primary.Slot, ferryman.OpPreflight, 0)
	if last == nil || !isCandidateCheck(*last) || x.now.Sub(last.Outcome.Ended) >= rejectFor {
		return ""
	}
	return x.rejection(last)
}
