package plan

import (
	"fmt"
	"strings"

	"ferryman/agent/plan/election"
	"ferryman/agent/plan/internal/candidates"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// PreviewForcedFailover says which node a failover from a running primary would promote, and what
// that would lose. named is the operator's choice, if any. An error wraps model.ErrRefused.
func PreviewForcedFailover(r model.Report, named model.NodeID) (string, error) {
	c := facts.New(r.State, hideSuperseded(r.State, r.View), r.Time)
	e := candidates.RehearseForced(c, named)
	v := e.Verdict()
	to, _ := c.Node(v.Node)
	in, live := c.LiveInstance(to)
	switch {
	case v.Node == "" && named != "":
		return "", fmt.Errorf("%w: %s is not a running replica; see `ferryman status`", model.ErrRefused, c.Name(named))
	case v.Outcome != election.Promote && v.Outcome != election.CatchUp:
		return "", fmt.Errorf("%w: no replica can be promoted: %s", model.ErrRefused, v.Reason)
	case !live:
		return "", fmt.Errorf("%w: the database on the candidate %s is not running; wait for its start, or name "+
			"another node", model.ErrRefused, to.Name())
	}
	primary := c.PrimaryService().LastKnown()
	var loss string
	switch {
	case e.KeepsAcknowledgedWrites(v.Node).Proven():
		loss = "only writes that no synchronous replica has confirmed"
	case v.Outcome == election.CatchUp:
		loss = fmt.Sprintf("every write that neither %s nor %s has received, even if it was acknowledged",
			to.Name(), c.Name(v.Ahead))
	case in.History == primary.History:
		loss = fmt.Sprintf("every write that %s has not received, even if it was acknowledged (now %s)",
			to.Name(), model.DistanceText(in.History, ancestry.Lead(primary.Place(), in.Place())))
	default:
		loss = fmt.Sprintf("every write after %s, even if it was acknowledged", in.Place())
	}
	return fmt.Sprintf("a forced failover kills the database on %s and promotes %s; it loses %s",
		c.PrimaryName(), to.Name(), strings.Join(append([]string{loss}, primary.Unreplicated...), ", and ")), nil
}

// PreviewFailoverLoss describes the acknowledged writes that a failover from a failed primary could
// lose, or returns "" if it is proven to lose none. named is the operator's choice, if any.
func PreviewFailoverLoss(r model.Report, named model.NodeID) string {
	c := facts.New(r.State, hideSuperseded(r.State, r.View), r.Time)
	e := candidates.RehearseRequested(c, named)
	v, heir := e.Verdict(), "the new primary"
	if v.Node != "" {
		heir = c.Name(v.Node)
	}
	why := "too few replicas can prove that it has all of them"
	switch {
	case v.Outcome == election.Promote && !e.MayLoseWrites(v.Node):
		return ""
	case c.State.Primary.SyncReplicas == 0:
		why = c.PrimaryName() + " was committing without a synchronous replica"
	case v.Outcome != election.Promote && v.Reason != "":
		why = v.Reason
	}
	return fmt.Sprintf("writes that %s has not received will be lost, even if they were acknowledged (%s)", heir, why)
}

// CheckFailoverDelay returns an error that wraps model.ErrRefused if a failover would have to wait
// for the extended lease of an unreachable primary.
func CheckFailoverDelay(r model.Report) error {
	c := facts.New(r.State, r.View, r.Time)
	fenced := r.State.Failover != nil && r.State.Failover.Proof != ""
	if extended := describeExtendedLease(c); extended != "" && !c.PrimaryReachable() && !fenced {
		return fmt.Errorf("%w: the primary %s is unreachable, but %s%s", model.ErrRefused, c.PrimaryName(), extended, replaceLostPrimary(c))
	}
	return nil
}
