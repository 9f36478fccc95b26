package state

import (
	"ferryman/agent/state/internal/txn"
	"ferryman/model"
)

// acceptPooler records that a desired state, which is about to be accepted, turns the poolers on.
func acceptPooler(tx *txn.Tx, next model.PoolerPolicy) {
	if tx.State.Format >= model.FormatTenantPooler {
		tx.State.StrictPoolers = next.Enabled && (tx.State.StrictPoolers || !tx.State.PoolerPolicy().Enabled)
	}
}

// changePoolerPause begins or ends an attempt to pause the poolers.
func changePoolerPause(tx *txn.Tx, t model.Transition) error {
	if tx.State.Format < model.FormatSafeDefaults {
		return txn.Refuse("an older agent in this cluster does not support the pooler")
	}
	next := model.PoolerPause{Began: tx.At, Since: tx.At, For: t.For, Blocker: t.Reason}
	if old := tx.State.PoolerPause; old != nil {
		if next.Began = old.Began; t.Reason == "" {
			next.Blocker = old.Blocker
		} else if old.Blocker == "" {
			tx.Event("pooler", model.EventPoolerPostponed, "", 0, false, "the interruption of the primary is postponed, because "+
				"%s; open transactions will be ended after %s (database.pooler.drainTimeout)", t.Reason, tx.State.PoolerPolicy().DrainTimeout)
		}
	}
	if tx.State.PoolerPause = &next; t.Kind == model.TransitionResumePoolers && t.Reason == "" {
		tx.State.PoolerPause = nil
	}
	return nil
}
