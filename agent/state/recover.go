package state

import (
	"maps"
	"slices"
	"time"

	"ferryman/model"
)

// Recover makes node the only member, after all others were permanently lost. They cannot rejoin
// under their IDs, even if they still run. The recorded primary is unchanged; if it was lost, a
// failover replaces it. No agent may be using the store.
func (s *Store) Recover(node model.NodeID, by string, at time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	next, _, err := transact(s.state, at, func(a *applier) error { return a.recover(node, by) })
	if err == nil {
		s.set(next)
	}
	return err
}

func (a *applier) recover(node model.NodeID, by string) error {
	if a.s.Cluster == "" {
		return refuse("the cluster has not been created yet")
	}
	a.event("cluster", model.EventClusterRecovered, node, 0, true,
		"%s rebuilt the cluster from node %s alone with `ferryman recover`; changes that reached only "+
			"the other nodes are lost",
		by, a.name(node))
	a.s.Format = Format // no other agent is left that could not read it
	a.s.Recovered = &model.Recovery{At: a.at, By: by, Node: node}
	for _, id := range slices.Sorted(maps.Keys(a.s.Members)) {
		m := a.s.Members[id]
		if id == node {
			continue
		}
		if !m.Lost {
			a.s.Recovered.Without = append(a.s.Recovered.Without,
				model.Former{Name: m.Name, Address: m.Address, Keys: m.AllKeys()})
		}
		if err := a.want(model.Transition{Node: id, Want: model.WantLeaving, Lost: true,
			Reason: "`ferryman recover` rebuilt the cluster without this node"}); err != nil {
			return err
		}
		a.recordDeparture(m)
	}
	if m, ok := a.s.Members[node]; ok {
		m.Want, m.Maintenance, m.Lost, m.Why = model.WantActive, nil, false, ""
		a.s.Members[node] = m
	}
	return nil
}
