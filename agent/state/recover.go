package state

import (
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/recovery"
	"ferryman/model"
)

// Recovery describes how a cluster is rebuilt from the state of Node.
type Recovery struct {
	Node model.NodeID
	By   string
	At   time.Time
	// Keep are other members that stay.
	Keep   []model.NodeID
	Missed recovery.Missed
	// ClusterKey replaces the key for commands from outside. No report shows whether the survivors
	// have missed a rotation of that key.
	ClusterKey string
}

// Recover removes all members but the survivors, after the others were permanently lost. They
// cannot rejoin under their IDs, even if they still run. The recorded primary is unchanged; if it
// was lost, a failover replaces it. No agent may be using the store.
func (s *Store) Recover(r Recovery) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	next, _, err := txn.Run(s.state, r.At, func(tx *txn.Tx) error { return keepOnly(tx, r) })
	if err == nil {
		s.set(next)
	}
	return err
}

func keepOnly(tx *txn.Tx, r Recovery) error {
	node, by := r.Node, r.By
	if tx.State.Cluster == "" {
		return txn.Refuse("the cluster has not been created yet")
	}
	survivors := []string{tx.Name(node)}
	for _, id := range r.Keep {
		if id != node {
			survivors = append(survivors, tx.Name(id))
		}
	}
	from := "nodes " + strings.Join(survivors, ", ")
	if len(survivors) == 1 {
		from = "node " + survivors[0] + " alone"
		tx.State.Format = Format // no other agent is left that could not read it
	}
	tx.Event("cluster", model.EventClusterRecovered, node, 0, true,
		"%s rebuilt the cluster from %s with `ferryman recover`; any writes and changes that reached only "+
			"the other nodes are MISSING", by, from)
	tx.State.Failovers = nil // the operator wants a primary, so earlier failovers must not delay it
	tx.State.Recovered = &model.Recovery{At: tx.At, By: by, Node: node}
	for _, id := range slices.Sorted(maps.Keys(tx.State.Members)) {
		m := tx.State.Members[id]
		if id == node || slices.Contains(r.Keep, id) {
			continue
		}
		if !m.Lost {
			tx.State.Recovered.Without = append(tx.State.Recovered.Without,
				model.Former{Name: m.Name, Address: m.Address, Keys: m.AllKeys()})
		}
		if err := setWant(tx, model.Transition{Node: id, Want: model.WantLeaving, Lost: true,
			Reason: "`ferryman recover` rebuilt the cluster without this node"}); err != nil {
			return err
		}
		recordDeparture(tx, m)
	}
	if m, ok := tx.State.Members[node]; ok {
		m.Want, m.Maintenance, m.Lost, m.KeptForCommits, m.Why = model.WantActive, nil, false, false, ""
		tx.State.Members[node] = m
	}
	repeatRevocations(tx, r.Missed)
	return repeatRotations(tx, r)
}

func repeatRevocations(tx *txn.Tx, m recovery.Missed) {
	s := &tx.State
	s.Remote.Revoked = slices.Concat(s.Remote.Revoked, m.Operators)
	s.Outcasts = slices.Concat(s.Outcasts, m.Nodes)
	for _, fingerprint := range m.Closed {
		retireCA(tx, fingerprint)
	}
	if len(m.Nodes) > 0 {
		s.Tokens = nil // as in revokeMember
	}
	s.Admitted = slices.DeleteFunc(slices.Clone(s.Admitted), func(a model.Admission) bool {
		_, revoked := s.Outcast(a.Name, a.Key)
		return revoked || slices.Contains(m.OldKeys, a.Key) || len(m.Nodes) > 0 && !a.Until.IsZero()
	})
}

// repeatRotations begins the missed rotations again, because their new secrets are lost and the old
// ones may have been stolen.
func repeatRotations(tx *txn.Tx, r Recovery) error {
	s := &tx.State
	if r.Missed.Keys && s.Renewal == nil {
		s.Renewal = &model.Renewal{By: r.By, At: tx.At}
	} else if r.Missed.Keys && s.Format >= model.FormatRepeatedRenewal {
		// A later rotation may have replaced the keys that this one brings. It must still finish,
		// because members may already use them.
		again := *s.Renewal
		again.Again, s.Renewal = true, &again
	}
	if ca := s.DatabaseCA; ca != nil && (r.Missed.DatabaseCA || ca.Rotating) { // the key of Next may be lost too
		if err := changeCA(tx, model.Member{}, model.Request{Kind: model.RequestRotateCA}); err != nil {
			return err
		}
	}
	if s.Format < model.FormatSafeDefaults {
		return nil
	}
	if missed, ok := r.Missed.Secrets[model.SecretPassword]; ok { // see recovery.HasLostSecret
		s.Rotations = txn.Put(maps.Clone(s.Rotations), model.SecretPassword, model.Rotation{ID: missed.ID, Began: tx.At})
	}
	if s.Remote.ClusterKey == "" || r.ClusterKey == "" {
		return nil
	}
	return rotateClusterKey(tx, r.ClusterKey)
}
