package state

import (
	"fmt"

	"ferryman/agent/state/internal/txn"
	"ferryman/model"
)

// Apply returns the state after c and the events that c caused. It never modifies s. If c is
// refused, the error wraps model.ErrRefused and no part of c takes effect.
func Apply(s model.State, c Command) (model.State, []model.Event, error) {
	return txn.Run(s, c.At, func(tx *txn.Tx) error { return applyCommand(tx, c) })
}

func applyCommand(tx *txn.Tx, c Command) error {
	if c.Bootstrap != nil {
		if err := bootstrap(tx, *c.Bootstrap); err != nil {
			return err
		}
	}
	if tx.State.Cluster == "" {
		return txn.Refuse("the cluster has not been created yet")
	}
	for _, r := range c.Reachability {
		if err := recordReachability(tx, r); err != nil {
			return err
		}
	}
	for _, crash := range c.Crashes {
		if err := recordCrash(tx, crash); err != nil {
			return err
		}
	}
	if c.Writes != nil {
		if err := recordWrites(tx, *c.Writes); err != nil {
			return err
		}
	}
	for _, o := range c.Outages {
		if err := recordOutage(tx, o); err != nil {
			return err
		}
	}
	if c.Written != nil {
		tx.State.Written = *c.Written
	}
	if c.Head != nil {
		tx.State.Head = *c.Head
	}
	for _, o := range c.Outcomes {
		if err := closeStep(tx, o); err != nil {
			return err
		}
	}
	if err := checkCandidates(tx, c); err != nil {
		return err
	}
	for _, m := range c.Transitions {
		if err := applyTransition(tx, m); err != nil {
			return fmt.Errorf("%s: %w", m.Kind, err)
		}
	}
	for _, st := range c.Steps {
		if err := openStep(tx, st); err != nil {
			return fmt.Errorf("%s on %s: %w", st.Op, st.Node, err)
		}
	}
	if c.Join != nil {
		if err := joinMember(tx, *c.Join); err != nil {
			return err
		}
	}
	if c.Accept != nil {
		if err := acceptDocument(tx, *c.Accept); err != nil {
			return err
		}
	}
	if c.Refuse != nil {
		recordRefusal(tx, *c.Refuse)
	}
	if c.Request != nil {
		if err := applyRequest(tx, *c.Request); err != nil {
			return fmt.Errorf("%s: %w", c.Request.Kind, err)
		}
	}
	return nil
}

func bootstrap(tx *txn.Tx, b Bootstrap) error {
	if tx.State.Cluster != "" {
		return txn.Refuse("cluster %s already exists", tx.State.Cluster)
	}
	if b.Cluster == "" {
		return txn.Refuse("a cluster needs an ID")
	}
	// Use the entry's format, because newer builds replay it too.
	tx.State.Cluster, tx.State.Format = b.Cluster, b.Format
	tx.State.Members = map[model.NodeID]model.Member{}
	tx.Event("cluster", model.EventClusterCreated, "", 0, false,
		"cluster %s was created by %s", b.Cluster, b.Member.Name)
	return joinMember(tx, b.Member)
}
