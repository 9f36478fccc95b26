package shutdown

import (
	"ferryman"
	"ferryman/agent/internal/peers"
)

// QuorumWarning describes the consequences of stopping the agent of node id. It returns "" if the
// cluster keeps its quorum, or is paused and does not need it.
func QuorumWarning(s ferryman.State, v ferryman.View, id ferryman.NodeID) string {
	left := 0
	for other, suffrage := range v.Raft {
		running := v.Nodes[other].Reachable && s.Members[other].Want != ferryman.WantMaintenance
		if other != id && suffrage == ferryman.Voter && running {
			left++
		}
	}
	if left > peers.CountVoters(v)/2 || s.Unmanaged != nil || len(s.Members) < 2 {
		return ""
	}
	const lost = "without this agent the cluster has no Raft quorum, so failover and repair are impossible"
	switch {
	case s.Primary.Lease == nil:
		return lost
	case s.Primary.Node == id || s.Format < ferryman.FormatControls:
		return lost + "; the primary can be fenced when its lease expires; start another agent first"
	}
	return lost +
		"; the primary keeps serving only while the hosts of all replicas are up " +
		"and can reach it; run `ferryman pause` first to keep it serving regardless"
}

// quorumWarning returns this node's QuorumWarning. A node that was not the leader knows only of the
// agents that announced their stop.
func (q *Sequence) quorumWarning(s ferryman.State) string {
	v := q.LastView
	if v.Raft == nil {
		v.Raft, v.Nodes = map[ferryman.NodeID]ferryman.Suffrage{}, map[ferryman.NodeID]ferryman.NodeView{}
		for _, server := range q.Group.Raft.Configuration() {
			id := ferryman.NodeID(server.ID)
			v.Raft[id], v.Nodes[id] = ferryman.Suffrage(server.Suffrage), ferryman.NodeView{Reachable: true}
		}
	}
	return QuorumWarning(s, v, q.Group.Self)
}
