package primary

import (
	"fmt"
	"slices"
	"time"

	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/operation"
	"ferryman/agent/state/proof"
	"ferryman/model"
	"ferryman/upgrade"
)

// keepFailovers is the number of automatic failovers whose times are retained.
const keepFailovers = 8

// BeginFailover starts to replace the primary. Once it is committed, no lease is granted in this
// epoch.
func BeginFailover(tx *txn.Tx, f model.Failover) error {
	p, action := tx.State.Primary, operation.ForcedFailover
	if f.By == "" {
		action = operation.AutoFailover
	}
	switch err := tx.Check(action); {
	case err != nil:
		return err
	case p.Epoch == 0:
		return txn.Refuse("there is no primary yet")
	case f.By == "" && !p.Lease.IsEnforced():
		return txn.Refuse("automatic failover is not active; only `ferryman failover` can replace %s",
			tx.Name(p.Node))
	case f.To == p.Node:
		return txn.Refuse("%s is the current primary; name the replica to promote", tx.Name(f.To))
	}
	if sw := tx.State.Switchover; sw != nil {
		tx.State.Switchover = nil
		tx.Event("switchover", model.EventSwitchoverAborted, sw.To, 0, true,
			"switchover from %s to %s was aborted: primary %s has failed",
			tx.Name(sw.From), tx.Name(sw.To), tx.Name(p.Node))
	}
	// Cancel every step that could make the old primary writable.
	tx.CancelSteps("a failover started", func(st model.Step) bool { return st.Rule == model.RulePrimary })
	f.From, f.Slot, f.Began, f.FirstStep = p.Node, p.Slot, tx.At, tx.State.LastStep+1
	tx.State.Failover = &f
	by := ""
	if f.By != "" {
		by = ", requested by " + f.By
	}
	tx.Event("failover", model.EventFailoverStarted, f.From, 0, true,
		"failover from %s (epoch %d) started%s: %s", tx.Name(f.From), p.Epoch, by, f.Why)
	return nil
}

// CancelFailover cancels a failover because the primary is available again.
func CancelFailover(tx *txn.Tx, reason string) error {
	f := tx.State.Failover
	if f == nil || f.Proof != "" {
		return txn.Refuse("the failover cannot be cancelled: none is in progress, or the old " +
			"primary has already been fenced")
	}
	for _, st := range tx.State.Steps {
		if st.ID >= f.FirstStep && st.Op == model.OpFence && st.Node == f.From {
			return txn.Refuse("the failover cannot be cancelled: operation %d may already have fenced the primary", st.ID)
		}
	}
	tx.State.Failover = nil
	tx.Event("failover", model.EventFailoverCancelled, f.From, 0, false,
		"failover was cancelled; %s remains the primary (epoch %d): %s",
		tx.Name(f.From), tx.State.Primary.Epoch, reason)
	return nil
}

// RecordFence records the proof that the old primary accepts no writes: a completed fence, an
// expired lease or an operator's confirmation.
func RecordFence(tx *txn.Tx, t model.Transition) error {
	f := tx.State.Failover
	if f == nil || f.Proof != "" {
		return txn.Refuse("cannot record that the old primary is fenced: no failover is waiting for that")
	}
	killed := func(st model.Step) bool {
		return st.ID >= f.FirstStep && st.Op == model.OpFence && st.Node == f.From && st.Args.Kill && st.Outcome.Done()
	}
	switch {
	case f.Dead:
		f.Proof = f.By + " confirmed that the old primary is down"
	case slices.ContainsFunc(tx.State.Steps, killed):
		f.Proof = "its agent confirmed that the database is stopped and cannot restart as a primary"
	case t.Expired && tx.State.Primary.Lease != nil &&
		(tx.State.Primary.Lease.Enforced || tx.State.Format < model.FormatCauses):
		f.Proof = fmt.Sprintf("its lease (%s) has expired", tx.State.Primary.Lease.Longest)
	default:
		return txn.Refuse("%s is not fenced, and its lease may not have expired", tx.Name(f.From))
	}
	f.Survey = tx.State.LastStep + 1
	tx.Event("failover", model.EventFailoverFenced, f.From, 0, false,
		"old primary %s is fenced: %s%s", tx.Name(f.From), f.Proof, upgrade.Detail(t.Reason))
	return nil
}

func commitFailover(tx *txn.Tx, to model.Member) error {
	f := tx.State.Failover
	if why := proof.CannotReplace(tx.State, to.ID); why != "" {
		return txn.Refuse("%s", why)
	}
	if f.By == "" {
		tx.State.Failovers = append(txn.Newest(tx.State.Failovers, keepFailovers-1), tx.At)
	}
	// If this promotion fails too, the old primary can no longer vouch for its unrecorded history.
	for _, h := range proof.Survey(tx.State) {
		if h.Node == to.ID && h.Rank == proof.RankUnreported && tx.State.Format >= model.FormatCauses {
			NextHistory(tx, h.History)
		}
	}
	tx.State.Failover = nil
	tx.Event("failover", model.EventFailoverDecided, to.ID, 0, false,
		"failover from %s chose %s as the new primary after %s",
		tx.Name(f.From), to.Name, tx.At.Sub(f.Began).Round(time.Millisecond))
	return nil
}

// RequestFailover handles `ferryman failover`.
func RequestFailover(tx *txn.Tx, r model.Request) error {
	var to model.NodeID
	if r.Node != "" {
		m, err := tx.Member(r.Node)
		if err != nil {
			return err
		}
		// Naming the old primary gives up the writes of a replica that may not be promoted.
		mayKeepRole := tx.State.Failover != nil && tx.State.Format >= model.FormatCauses
		if m.Witness || m.Lost || m.ID == tx.State.Primary.Node && !mayKeepRole {
			return txn.Refuse("%s cannot be promoted: it is the current primary, a witness or a lost node; "+
				"name a replica to promote",
				m.Name)
		}
		to = m.ID
	}
	tx.State.Failovers = nil
	f, forced := tx.State.Failover, r.AcceptLoss && tx.State.Format >= model.FormatCauses
	keeps := tx.State.Format >= model.FormatLossConsent && !r.Consents().Covers(model.CostLostWrites)
	switch {
	case f != nil && to == "" && !r.Dead && !forced:
		return txn.Refuse("a failover is already in progress; to force it, name the node to promote or pass " +
			"--primary-is-dead, and accept possible data loss with --accept lost-writes")
	case f != nil:
		f.By, f.To, f.Dead, f.KeepsWrites = r.By, to, f.Dead || r.Dead, keeps
		if forced {
			f.Cause = model.CauseForced
		}
		return nil
	case forced: // the old primary is fenced as in an automatic failover
		return BeginFailover(tx, model.Failover{Why: "an operator forced the replacement of the running primary",
			By: r.By, To: to, Cause: model.CauseForced})
	case r.Dead:
		return BeginFailover(tx, model.Failover{Why: "an operator declared the primary dead", By: r.By, To: to,
			Dead: true, KeepsWrites: keeps})
	case !tx.State.Primary.Lease.IsEnforced():
		return txn.Refuse("failover is manual or suspended, so Ferryman cannot tell whether %s still accepts writes; "+
			"make sure that it is down, then rerun with --primary-is-dead", tx.Name(tx.State.Primary.Node))
	}
	return nil // the planner replaces the primary if it has failed
}
