package plan

import (
	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/internal/operation"
)

// isDemoting reports whether the demotion of the cluster can proceed. It then excludes the
// other rules, which would make the primary writable again.
func isDemoting(c *facts.Cluster) bool {
	if !c.State.WantsDemotion() || operation.Conflict(c.Operations(), operation.Moves[ferryman.MoveDemoteCluster]) != nil {
		return false
	}
	if _, fenced := c.State.DemotionProof(c.Now); fenced {
		return true
	}
	// A primary that has restarted may be behind a replica, so it is compared and reopened first.
	in := c.PrimaryService().Instance
	fencing := c.Steps.LastClosed(c.State.Primary.Node, c.State.Primary.Slot, ferryman.OpFence, 0)
	begun := c.Steps.IsRunning(ferryman.OpFence) || in.Fenced && fencing != nil && fencing.Rule == ferryman.RuleStandby
	return c.PrimaryReachable() && !c.IsUpdating(c.State.Primary.Node) && (begun || in.Writable && !c.AnyUpdating(ferryman.PartDatabase))
}

func demoteCluster(c *facts.Cluster, p *proposal) {
	primary := c.State.Primary
	if _, fenced := c.State.DemotionProof(c.Now); fenced {
		p.move(ferryman.Transition{Kind: ferryman.MoveDemoteCluster, Node: primary.Node})
		return
	}
	p.wait("standby-demotion", primary.Node, "the cluster is being demoted to a standby; stopping the primary %s",
		c.PrimaryName())
	p.attempt(c, ferryman.Step{
		Op: ferryman.OpFence, Node: primary.Node, Service: primary.Slot, Args: ferryman.Args{Epoch: primary.Epoch},
	}, 0)
}
