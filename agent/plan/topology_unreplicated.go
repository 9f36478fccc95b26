package plan

import (
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// recordUnreplicated commits what only one host of a database with roles has, so that a later
// leader knows it after that host has died. Once no host has any, new data are replicated.
func recordUnreplicated(c *facts.Cluster, p *proposal) {
	t := c.State.Topology
	if t == nil {
		return
	}
	for _, n := range c.Nodes {
		if what := facts.Unreplicated(c, n); what != n.Member.Unreplicated {
			p.transition(model.Transition{Kind: model.TransitionUnreplicated, Node: n.ID(), Reason: what})
		}
	}
	if !t.ReplicatesByDefault && !c.AnyPlaced(func(s facts.Placed) bool {
		return s.Traits.Clients && (!s.Healthy() || len(s.Status.LastKnown().Unreplicated) > 0)
	}) {
		p.transition(model.Transition{Kind: model.TransitionReplicateByDefault})
	}
}

// checkUnreplicated returns whether the planner may take n out of service by itself.
func checkUnreplicated(c *facts.Cluster, n upgrade.Node) upgrade.Gate {
	what := facts.Unreplicated(c, n)
	if what == "" || n.Member.Want == model.WantLeaving {
		return upgrade.Gate{}
	}
	leave := model.Request{Kind: model.RequestLeave, Node: n.Name(), Consent: model.ConsentTo(model.CostUnreplicatedData)}
	return upgrade.Closed("blocked", "only %s has %s", n.Name(), what).
		With(remedy.Repair(n.Name(), "replicate or drop those data"), remedy.Send(leave).To("do without them"))
}
