package plan

import (
	"slices"
	"strings"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// manageMembers admits new nodes, ends maintenance, removes leaving nodes, distributes the Raft
// votes and keeps the number of nodes that the desired state asks for.
func manageMembers(c *facts.Cluster, p *proposal) {
	if c.State.Accepted == nil {
		var rejection string
		if c.State.Refused != nil {
			rejection = ", because the last one was rejected: " + c.State.Refused.Reason
		}
		p.add(wait("no-document", "", "no desired state has been accepted yet%s", rejection).
			With(remedy.Publish("", "publish a valid one")))
	}
	for _, n := range c.Nodes {
		switch n.Member.Want {
		case model.WantMaintenance:
			endMaintenance(c, p, n)
		case model.WantLeaving:
			removeMember(c, p, n)
			continue
		}
		if n.Suffrage == "" {
			admitMember(c, p, n)
		} else if n.Member.IsTemporary() {
			manageTemporaryHost(c, p, n)
		}
	}
	rotateKeys(c, p)
	balanceVotes(c, p)
	if c.State.Accepted != nil {
		resize(c, p)
		reportProvisioner(c, p)
	}
}

// changeRaft attempts a change of the Raft configuration for a node.
func changeRaft(c *facts.Cluster, p *proposal, op model.Op, node model.NodeID) {
	p.attempt(c, model.Step{Op: op, Node: node, Deadline: minuteDeadline}, 0)
}

func firstNode(nodes []upgrade.Node, match func(upgrade.Node) bool) *upgrade.Node {
	if i := slices.IndexFunc(nodes, match); i >= 0 {
		return &nodes[i]
	}
	return nil
}

// admitMember adds a new node to the Raft group as a non-voter.
func admitMember(c *facts.Cluster, p *proposal, n upgrade.Node) {
	if old := firstNode(c.Nodes, func(o upgrade.Node) bool {
		return o.Suffrage != "" && (o.Member.Address == n.Member.Address || o.Name() == n.Name())
	}); old != nil {
		p.add(wait("admit", n.ID(), "%s cannot join until the existing member %s, which has the same "+
			"name or address, has been removed", n.Name(), old.ID()).With(remedy.Leave(string(old.ID()))))
		return
	}
	changeRaft(c, p, model.OpAdmit, n.ID())
}

// endMaintenance ends a node's maintenance when its agent has restarted or the time is up.
func endMaintenance(c *facts.Cluster, p *proposal, n upgrade.Node) {
	end := func(reason string) {
		p.transition(model.Transition{Kind: model.TransitionWant, Node: n.ID(), Want: model.WantActive, Reason: reason})
	}
	switch m := n.Member.Maintenance; {
	case n.View.Reachable && m.BootID != "" && n.View.Status.BootID != m.BootID:
		end("its agent is running again")
	case !c.Now.Before(m.Until):
		end("its maintenance period expired")
	case facts.IsTerminated(c, n):
		end("the provisioner no longer lists its host")
	default:
		p.wait("maintenance", n.ID(), "%s is in maintenance until %s: %s", n.Name(), facts.Clock(m.Until), m.Reason)
	}
}

// rotateKeys advances a rotation of the members' keys.
func rotateKeys(c *facts.Cluster, p *proposal) {
	// After a recovery from a saved state, the only node has yet to join.
	if c.State.Renewal == nil || firstNode(c.Nodes, func(n upgrade.Node) bool { return !n.Member.Lost }) == nil {
		return
	}
	// A member that restarts without the new keys on disk would reject the nodes that use them.
	unsaved := firstNode(c.Nodes, func(n upgrade.Node) bool {
		return !n.Member.Lost && n.View.Status.Keyring != c.State.Keyring()
	})
	switch pending := c.State.Renewing(); {
	case len(pending) > 0:
		p.add(wait("keys", "", "the key rotation is waiting for %s", strings.Join(pending, ", ")).
			With(remedy.Leave(model.AnyNode).If("a node will not return")))
	case !c.State.Renewal.Use && unsaved != nil:
		p.add(wait("keys", unsaved.ID(), "the key rotation is waiting for %s to save the new keys to disk", unsaved.Name()).
			With(remedy.Repair(unsaved.Name(), "check its agent and disk"), remedy.Leave(unsaved.Name())))
	default:
		p.transition(model.Transition{Kind: model.TransitionKeys})
	}
}
