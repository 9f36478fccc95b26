package candidates

import (
	"ferryman/agent/plan/election"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// This file predicts the result of a failover, before the primary is fenced.

// WhyNoFailoverCandidate returns why a failover would not promote another node now, or "".
func WhyNoFailoverCandidate(c *facts.Cluster) string {
	v := rehearse(c, model.Failover{}, "").Verdict()
	n, _ := c.Node(v.Node)
	switch in, live := c.LiveInstance(n); {
	case v.Outcome == election.CatchUp:
	case v.Outcome != election.Promote:
		return v.Reason
	case n.Primary:
		return "no replica that is eligible for promotion is known to have all of the primary's data"
	case !live && c.PrimaryService().Up():
		return "the most advanced replica, " + n.Name() + ", is not running"
	case in.Refuses != "" && c.ServiceOn(n).Disk != nil && c.ServiceOn(n).Disk.Free < promotionSpace:
		return "the disk of the most advanced replica, " + n.Name() + ", is full"
	}
	return ""
}

// promotionSpace is the size of the WAL segment that PostgreSQL copies for a new timeline.
const promotionSpace = 16 << 20

// CompleteReplica returns the replica that a failover would promote without asking the primary, if
// synchronous replication proves that it has every acknowledged write. Otherwise it says why not.
func CompleteReplica(c *facts.Cluster) (winner model.NodeID, why string) {
	e := rehearse(c, model.Failover{}, c.State.Primary.Node)
	v := e.Verdict()
	n, _ := c.Node(v.Node)
	switch in, _ := c.LiveInstance(n); {
	case v.Outcome != election.Promote:
		return "", v.Reason
	case !e.KeepsAcknowledgedWrites(v.Node).Proven():
		return "", "too few replicas can prove that " + n.Name() + " has every acknowledged write"
	case in.Refuses != "":
		return "", n.Name() + " would reject writes: " + in.Refuses
	}
	return v.Node, ""
}

// RehearseForced returns the election that a forced failover to the given node would hold now. The
// node may be empty.
func RehearseForced(c *facts.Cluster, to model.NodeID) Election {
	return rehearse(c, model.Failover{By: "an operator", To: to}, c.State.Primary.Node)
}

// RehearseRequested returns the election that a failover from a failed primary to the given node
// would hold now. The node may be empty.
func RehearseRequested(c *facts.Cluster, to model.NodeID) Election {
	var except model.NodeID
	if facts.MayBeServing(c.PrimaryService().Current()) { // its position may still advance
		except = c.State.Primary.Node
	}
	return rehearse(c, model.Failover{By: "an operator", To: to}, except)
}

// rehearse holds the election of f on a copy of the state. The last status of each node other than
// except is its answer.
func rehearse(c *facts.Cluster, f model.Failover, except model.NodeID) Election {
	primary := c.State.Primary
	var answers []model.Step
	for _, n := range c.Nodes {
		in, live := c.LiveInstance(n)
		svc := c.ServiceOn(n)
		fromSession := live && (in.Unobservable == "" || svc.Traits.TellsDown)
		fromDisk := n.View.Reachable && !svc.Up() && svc.Traits.TellsDown && in.History != "" && !in.DiskFailed
		if !fromSession && !fromDisk || n.Member.Lost || n.Suffrage == "" || n.ID() == except {
			continue
		}
		result := model.Result{History: in.History, Position: ancestry.Estimate(in).Position, LowerBound: in.Unproven > 0}
		if !in.Initialised {
			result.Blockers = []string{"it has no data"}
		}
		answers = append(answers, model.Step{
			Op: model.OpPreflight, Node: n.ID(), Service: primary.Slot,
			Args:    model.Args{Alone: true},
			Outcome: &model.Outcome{Status: model.StatusDone, Result: result},
		})
	}
	first := c.State.LastStep + 1
	trial := new(*c)
	trial.State = steplog.WithCompleted(c.State, answers)
	f.From, f.Slot, f.Proof, f.FirstStep, f.Survey = primary.Node, primary.Slot, "assumed", first, first
	trial.State.Failover = &f
	trial.Steps = steplog.Of(&trial.State, c.View.Nodes)
	if f.To != "" { // naming a node can change whether it may be promoted
		trial = facts.New(trial.State, c.View, c.Now)
	}
	return NewElection(trial)
}
