package plan

import (
	"slices"
	"time"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// poolerSettling is how long DNS caches and load balancers get to find a restarted pooler, before
// the next one stops.
const poolerSettling = 15 * time.Second

// restartPoolers restarts one outdated pooler at a time, while all others take clients. So a
// program that does not start takes down only one.
func restartPoolers(c *facts.Cluster, p *proposal) {
	s := &c.State
	if !s.PoolerPolicy().Enabled || s.Format < model.FormatTenantPooler || s.PoolerPause != nil || s.WantsStop() {
		return
	}
	nodes := slices.DeleteFunc(slices.Clone(c.Staying), func(n upgrade.Node) bool { return n.Member.Witness })
	i := slices.IndexFunc(nodes, func(n upgrade.Node) bool {
		return n.View.Reachable && n.View.Status.Pooler.TakesClients() && n.View.Status.Pooler.Outdated != ""
	})
	if i < 0 {
		return
	}
	next := nodes[i]
	const waiting = "the restart of the pooler on %s is waiting: "
	for _, n := range nodes {
		switch last := c.Steps.Attempts(n.ID(), "", model.OpRestartPooler, 0).Last(); {
		case last != nil && (last.Open() || c.Now.Sub(last.Outcome.Ended) < poolerSettling):
			p.wait("pooler-restart", next.ID(), waiting+"it is the turn of the pooler on %s", next.Name(), n.Name())
			return
		case !n.View.Reachable || !n.View.Status.Pooler.TakesClients() || !s.OffersPooler(n.ID()):
			p.add(wait("pooler-restart", next.ID(), waiting+"the pooler on %s takes no clients", next.Name(), n.Name()).
				With(remedy.FixCause(n.Name())))
			return
		}
	}
	if gate := hostTaskGate(c); !gate.Open() {
		p.add(gate.Prefixed(waiting, next.Name()).Wait(next.ID()))
		return
	}
	p.attempt(c, hostTask(model.OpRestartPooler, next), 0)
}
