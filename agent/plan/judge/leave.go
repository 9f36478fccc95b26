package judge

import (
	"cmp"
	"slices"
	"strings"

	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/upgrade"
)

// checkLeave adds the costs of a node's removal. The planner waits with whatever is not safe yet.
func checkLeave(t *trial) error {
	c, r := t.c, t.request
	n, member := c.Node(t.member().ID)
	if !member { // a node that has left can still be revoked
		return addDestroyedHost(t)
	}
	// A revocation must not wait, and nothing can keep a host that is being terminated.
	forced := r.Revoke || n.Member.LeaveOnTerminate && r.By == n.Name()
	if primary := c.PrimaryService(); n.Primary && !forced && upgrade.RestartsInPlace(c.Policy, primary) {
		return refusal("%s is the primary, and a switchover would lose %s; first run `ferryman switchover --accept %s`",
			n.Name(), strings.Join(primary.LastKnown().Unreplicated, ", "), model.CostUnreplicatedData)
	}
	addQuorumCost(t, n)
	for _, harm := range disruption.Preview(c, disruption.Action{Kind: disruption.Leave, Node: n.ID()}).Harms {
		if harm.Cost != "" {
			t.cost(harm.Cost, "%s", harm.Reason)
		}
	}
	if forced {
		for _, cost := range t.Costs {
			t.request.Consent = t.request.Consent.With(cost.Kind)
		}
	}
	if !r.Revoke {
		return nil
	}
	if facts.MayHaveOnlyReplicaOfWrite(c, n) { // no failover would wait for it any more
		t.cost(model.CostLostWrites, "%s may be the only replica with some acknowledged writes, so a failover "+
			"could lose them; if there is time, let the other replicas catch up with the primary first", n.Name())
	}
	return addDestroyedHost(t)
}

// addDestroyedHost adds the cost of a request that gives up the data of the host that it names, if
// the provisioner would otherwise keep that host.
func addDestroyedHost(t *trial) error {
	c, name, why := t.c, t.request.Node, ""
	if m := t.member(); m.ID != "" && facts.ServerHasHosts(c) {
		why = facts.WhyKept(c, m.ID)
	}
	for _, h := range c.State.RetiredHosts {
		if h.Name == name || h.Node == model.NodeID(name) {
			why = cmp.Or(why, h.Kept)
		}
	}
	if why != "" {
		t.cost(model.CostLostWrites, "host %s will be destroyed, and may have the only copy of some writes: %s", name, why)
	}
	return nil
}

// addQuorumCost adds the effect of the removal of n on the quorum. With fewer than three nodes,
// only one is a voter.
func addQuorumCost(t *trial, n upgrade.Node) {
	if away := unreachableQuorumVoter(t.c, n.ID()); away != "" {
		t.cost(model.CostWeakQuorum, "%[1]s is unreachable, so removing %[2]s would break the quorum; "+
			"%[2]s remains a voter and keeps receiving the cluster state until %[1]s returns; "+
			"restore %[1]s first, or add another node", away, n.Name())
		return
	}
	if n.Member.Want == model.WantLeaving || len(t.c.Staying) != 3 {
		return
	}
	failover := ""
	if t.c.State.FailoverMode() == model.FailoverAutomatic {
		failover = "; automatic failover will be impossible"
	}
	t.cost(model.CostWeakQuorum, "without %s the cluster has a single Raft voter and loses quorum if that host fails%s; "+
		"add another node or a witness first", n.Name(), failover)
}

// unreachableQuorumVoter returns the name of an unreachable voter that the quorum needs if voter
// leaves, or "".
func unreachableQuorumVoter(c *facts.Cluster, voter model.NodeID) string {
	if c.View.Raft[voter] != model.Voter {
		return ""
	}
	var away []string
	for id, suffrage := range c.View.Raft {
		if id != voter && suffrage == model.Voter && !c.View.Nodes[id].Reachable {
			away = append(away, c.Name(id))
		}
	}
	if len(away) == 0 || len(away) < c.View.Voters()/2 {
		return ""
	}
	return slices.Min(away)
}
