package render

import (
	"fmt"
	"strings"

	"ferryman/model"
)

// poolers prints each pooler with its clients.
func (r report) poolers(p *page) {
	policy := r.State.PoolerPolicy()
	if !policy.Enabled {
		return
	}
	line := []text{{"Poolers ", dim}, {s: fmt.Sprintf("port %d", policy.Port)}}
	for _, m := range r.members() {
		if !m.Witness {
			state := r.poolerState(m.ID)
			state.s = "   " + m.Name + ": " + state.s
			line = append(line, state)
		}
	}
	p.line(line...)
}

func (r report) poolerState(id model.NodeID) text {
	v := r.View.Nodes[id]
	pooler := v.Status.Pooler
	switch {
	case !v.Reachable:
		return text{"unknown", amber}
	case !pooler.Serves():
		return text{"down", red}
	}
	parts, look := []string{fmt.Sprintf("%d connected", pooler.Clients)}, text{}.style
	if pooler.Waiting > 0 {
		parts = append(parts, fmt.Sprintf("%d waiting", pooler.Waiting))
	}
	if pooler.Paused {
		parts, look = append(parts, "paused"), amber
	}
	if !r.State.OffersPooler(id) || pooler.Stopping {
		parts = append(parts, "withdrawn")
	}
	return text{strings.Join(parts, ", "), look}
}

// PoolerProblem returns why clients cannot use a node's pooler, or "".
func PoolerProblem(status model.NodeStatus) string {
	if status.Pooler == nil || status.Pooler.Problem == "" {
		return ""
	}
	if status.Pooler.Running {
		return "the pooler cannot serve some clients: " + status.Pooler.Problem
	}
	return "the pooler is not working: " + status.Pooler.Problem
}
