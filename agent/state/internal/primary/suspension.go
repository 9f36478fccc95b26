package primary

import (
	"ferryman/agent/state/internal/txn"
	"ferryman/model"
)

// ChangeSuspension begins or ends a suspension, or acknowledges the stop of an agent.
func ChangeSuspension(tx *txn.Tx, t model.Transition) error {
	switch s := &tx.State; {
	case s.Format < model.FormatSuspension:
		return txn.Refuse("an older agent in this cluster does not know suspensions")
	case t.Kind == model.TransitionAcknowledgeStop:
		return acknowledgeStop(tx, t)
	case t.Kind == model.TransitionEndSuspension && s.Suspension != nil:
		s.Suspension = nil
		return nil
	case t.Kind == model.TransitionSuspend && s.Suspension == nil && s.Primary.Epoch > 0:
		return suspend(tx, t.Reason)
	}
	return txn.Refuse("internal error: a suspension begins and ends once, and needs a primary")
}

func suspend(tx *txn.Tx, reason string) error {
	if tx.State.Primary.Lease != nil {
		if err := SetLease(tx, nil, reason); err != nil {
			return err
		}
	}
	// A lease that was offered since the last suspension has left an event.
	tx.State.Suspension = &model.Suspension{Serial: tx.State.LastEvent, Reason: reason}
	return nil
}

func acknowledgeStop(tx *txn.Tx, t model.Transition) error {
	m := tx.State.Members[t.Node]
	if m.Maintenance == nil || m.Maintenance.BootID != t.BootID || m.Maintenance.Acknowledged {
		return txn.Refuse("the agent on %s is not waiting to exit", tx.Name(t.Node))
	}
	m.Maintenance = txn.Cloned(m.Maintenance)
	m.Maintenance.Acknowledged = true
	tx.State.Members[t.Node] = m
	return nil
}
