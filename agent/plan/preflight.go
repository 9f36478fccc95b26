package plan

import (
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

// rejected returns why a node recently failed a candidate check, or "".
func (x *situation) rejected(id ferryman.NodeID) string {
	last := x.lastClosed(id, x.s.Primary.Slot, ferryman.OpPreflight, 0)
	if last == nil || !isCandidateCheck(*last) || x.now.Sub(last.Outcome.Ended) >= rejectFor {
		return ""
	}
	return x.rejection(last)
}
