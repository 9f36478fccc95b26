package plan

import (
	"time"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/upgrade"
)

// superviseSteps closes open steps that have timed out or become pointless, whichever leader
// planned them. A deadline restarts whenever the service makes progress, because loading and
// copying take longer with more data.
func superviseSteps(c *facts.Cluster, p *proposal) {
	for st := range c.Steps.Open() {
		if st.Args.Backup != nil {
			superviseBackupStep(c, p, st)
			continue
		}
		n, member := c.Node(st.Node)
		began := st.Since
		if st.Service != "" {
			began = facts.Later(began, n.View.Moved)
		}
		switch risk := inheritedQuorumRisk(c, st, n); {
		case c.Elapsed(began) >= st.Deadline.Std():
			p.close(c, st, model.StatusTimedOut, "the operation did not finish within "+st.Deadline.String())
		case st.Op == model.OpVerify && isSeenDown(n, st.Service):
			// The verify waits for health, which needs a start, which waits for the verify.
			p.close(c, st, model.StatusCancelled, "the database process exited")
		case risk != "":
			p.close(c, st, model.StatusFailed,
				"this operation was planned by a previous Raft leader and is no longer safe: "+risk)
		case member && !st.Op.ByLeader() && !n.View.Reachable:
			p.add(wait("unreachable", st.Node, "operation %s is waiting for %s, which has been unreachable for %s",
				st.Op, n.Name(), c.UnreachableFor(n).Round(time.Second)).With(n.Recovery()))
		}
	}
}

// isSeenDown reports whether n reports that a service has no process, as after a reboot.
func isSeenDown(n upgrade.Node, service string) bool {
	svc, ok := n.View.Status.Service(service)
	return ok && n.View.Reachable && !svc.Unit.Active && !svc.LastKnown().Running
}

// inheritedQuorumRisk returns why an earlier leader's step must not remove n's vote, or "". Voters
// that responded to that leader may not respond to this one.
func inheritedQuorumRisk(c *facts.Cluster, st *model.Step, n upgrade.Node) string {
	removesVote := st.Op == model.OpDemote || st.Op == model.OpRemove
	if !removesVote || !c.View.Since.After(st.Since) || n.Suffrage != model.Voter {
		return ""
	}
	return upgrade.WithoutVote(c.Nodes, st.Node).Reason
}
