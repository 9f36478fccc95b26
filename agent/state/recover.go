package state

import (
	"maps"
	"slices"
	"time"

	"ferryman"
)

// Recover has one node go on alone, as all others were lost for good: they leave, and none
// comes back under its id, also one that still runs. Who is the primary stays as it was:
// the plan, or a person, replaces one that was lost. It is for a store that no agent uses.
func (s *Store) Recover(node ferryman.NodeID, by string, at time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := &applier{s: clone(s.state), at: at}
	if err := a.recover(node, by); err != nil {
		return err
	}
	a.trim()
	a.fillDeprecated()
	s.set(a.s)
	return nil
}

func (a *applier) recover(node ferryman.NodeID, by string) error {
	if a.s.Cluster == "" {
		return refuse("there is no cluster yet")
	}
	a.event("cluster", ferryman.EventClusterRecovered, node, 0, true, "%s recovered the cluster on %s alone; what only the others had is lost", by, a.name(node))
	a.s.Format = Format // no other agent is left that could not read it
	a.s.Recovered = &ferryman.Recovery{At: a.at, By: by, Node: node}
	for _, id := range slices.Sorted(maps.Keys(a.s.Members)) {
		m := a.s.Members[id]
		if id == node {
			continue
		}
		if !m.Lost {
			a.s.Recovered.Without = append(a.s.Recovered.Without, ferryman.Former{Name: m.Name, Address: m.Address, Keys: m.AllKeys()})
		}
		if err := a.want(ferryman.Transition{Node: id, Want: ferryman.WantLeaving, Lost: true, Reason: "the cluster was recovered without it"}); err != nil {
			return err
		}
		a.mayReturn(m)
		a.s.Departed = append(slices.Clip(a.s.Departed[max(0, len(a.s.Departed)-keepDeparted):]), id)
	}
	if m, ok := a.s.Members[node]; ok {
		m.Want, m.Maintenance, m.Lost, m.Why = ferryman.WantActive, nil, false, ""
		a.s.Members[node] = m
	}
	return nil
}
