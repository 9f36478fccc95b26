package state

import (
	"reflect"
	"slices"
	"time"

	"ferryman/agent/state/internal/primary"
	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/proof"
	"ferryman/model"
	"ferryman/upgrade"
)

// acceptStandby adapts the state to the standby block of a new desired state.
func acceptStandby(tx *txn.Tx, old *model.Accepted) error {
	if block := tx.State.Accepted.Document.Standby; block != nil && old != nil && !reflect.DeepEqual(block, old.Document.Standby) {
		tx.State.ReplacedBy = ""
	}
	policy := tx.State.StandbyPolicy()
	initialising := tx.OpenStep(func(st model.Step) bool { return st.Op == model.OpInitialise })
	switch {
	case tx.State.Standby != nil && policy == nil && tx.State.Initialised:
		return txn.Refuse("this is a standby cluster, but the desired state has no standby block; set " +
			"standby.promote, and remove the block once the cluster has a primary")
	case policy == nil:
		tx.State.Standby = nil
	case tx.State.Standby != nil && tx.State.Standby.Verifies && policy.LacksSourceCA() && policy.Promote == nil:
		return txn.Refuse("standby.sources would not be verified; set standby.sourceCA to the CA of their " +
			"certificates, or confirm with standby.allowUnverified: true")
	case tx.State.Standby != nil:
		tx.State.Standby.FirstStep = tx.State.LastStep + 1
	case !tx.State.Initialised && !tx.State.Restore.Open() && initialising == nil:
		tx.State.Standby = &model.StandbyState{Since: tx.At, Epoch: 1, FirstStep: tx.State.LastStep + 1}
	case policy.Promote == nil && !policy.Demote:
		return txn.Refuse("adding a standby block would make this cluster a read-only standby and stop all " +
			"writes; add standby.demote: true to confirm")
	case tx.State.WantsDemotion() && tx.State.Major != nil && !tx.State.Major.Fenced.IsZero() && len(tx.State.Major.Nodes) > 0:
		return txn.Refuse("the cluster cannot become a standby before the major upgrade has ended on all nodes; " +
			"wait for it, and release its reserve with `ferryman rollout release-reserve`")
	}
	acceptForcedPromotion(tx)
	return nil
}

// acceptForcedPromotion records a new request for a promotion with acceptDataLoss. A desired state
// that merely still has the key is not one: it may be an unrelated change, made days later.
func acceptForcedPromotion(tx *txn.Tx) {
	if tx.State.Standby == nil {
		return
	}
	switch p, forced := tx.State.StandbyPolicy().Promote, &tx.State.Standby.Forced; {
	case p == nil || !p.AcceptDataLoss:
		*forced = model.ForcedPromotion{}
	case forced.Requested.IsZero() || p.Attempt > forced.Attempt:
		*forced = model.ForcedPromotion{Attempt: p.Attempt, Requested: tx.At}
	}
}

// cancelPromotionIfSourceLives cancels a promotion with acceptDataLoss whose check has reached the
// source. If it waited instead, the next partition between the sites would make both writable.
func cancelPromotionIfSourceLives(tx *txn.Tx, check model.Step) {
	p, source := tx.State.PendingPromotion(), check.Outcome.Result.LiveSource
	if p != nil && p.AcceptDataLoss && source != "" && check.ID >= tx.State.Standby.FirstStep {
		cancelPromotion(tx, "the source server "+source+" was still running")
	}
}

func cancelPromotion(tx *txn.Tx, reason string) {
	tx.State.Standby.Forced.Cancelled = reason
	tx.Event("standby", model.EventPromotionCancelled, "", 0, true, "%s", tx.State.CancelledPromotion())
}

// advanceStandby applies a transition of a standby cluster.
func advanceStandby(tx *txn.Tx, t model.Transition) error {
	switch {
	case tx.State.Standby == nil:
		return txn.Refuse("this is not a standby cluster")
	case t.Kind == model.TransitionPromoteCluster:
		return promote(tx, t)
	case t.Kind == model.TransitionExpirePromotion && !tx.State.PromotionExpired(tx.At):
		return txn.Refuse("no promotion has expired")
	case t.Kind == model.TransitionExpirePromotion:
		cancelPromotion(tx, "the promotion did not finish within "+model.Period(model.ForcedPromotionTimeout).String())
		return nil
	case tx.State.Initialised:
		return txn.Refuse("the standby cluster already has a database")
	}
	tx.State.Initialised, tx.State.Founder = true, t.Node
	// An adopted server, or an agent with a CA of its own, has needed no standby.sourceCA.
	tx.State.Standby.Verifies = tx.State.Format >= model.FormatDefaultTLS && !tx.State.StandbyPolicy().LacksSourceCA()
	tx.RecordFirstVersion(t.Goal)
	tx.Event("standby", model.EventStandbyStarted, t.Node, 0, false,
		"%s has cloned the source cluster's database and is replicating from that cluster", tx.Name(t.Node))
	return nil
}

// demoteCluster ends the last epoch that has a primary.
func demoteCluster(tx *txn.Tx) error {
	final, fenced := proof.ForDemotion(tx.State, tx.At)
	switch {
	case !tx.State.WantsDemotion():
		return txn.Refuse("cannot demote the cluster: the desired state does not request a " +
			"demotion (standby.demote)")
	case !fenced:
		return txn.Refuse("the primary %s may still accept writes", tx.Name(tx.State.Primary.Node))
	}
	const reason = "the cluster was demoted to a standby"
	tx.CancelSteps(reason, func(st model.Step) bool { return st.Service != "" || st.Op.InBackupLane() })
	tx.Event("standby", model.EventClusterDemoted, tx.State.Primary.Node, 0, true,
		"the cluster was demoted to a standby; to promote another cluster "+
			"without data loss, set standby.promote.at to %s in that cluster's desired state", final.Token())
	tx.State.Standby = &model.StandbyState{
		Since: tx.At, Epoch: tx.State.Primary.Epoch + 1, Final: &final, FirstStep: tx.State.LastStep + 1,
	}
	var past []string
	if p := tx.State.Primary; tx.State.Format >= model.FormatOperations { // a node that is away still has one
		past = slices.DeleteFunc(slices.Concat(tx.State.Histories, []string{p.Before, p.History}), func(h string) bool { return h == "" })
	}
	tx.State.Primary, tx.State.Histories, tx.State.Asynchronous = model.Primary{}, txn.Newest(past, primary.KeepHistories), nil
	tx.State.NodeRequests, tx.State.Scheduled, tx.State.Outage = nil, nil, nil
	return nil
}

// promote chooses the first primary. Its preflight check must prove that it has all required
// writes.
func promote(tx *txn.Tx, t model.Transition) error {
	promotion, check := tx.State.StandbyPolicy().Promote, tx.State.PromotionCheck(t.Node)
	switch {
	case promotion == nil:
		return txn.Refuse("the desired state does not promote the cluster (standby.promote is not set)")
	case tx.State.PendingPromotion() == nil || tx.State.PromotionExpired(tx.At):
		return txn.Refuse("the promotion was cancelled or has expired")
	case check == nil || check.Service != t.Slot || !check.Outcome.Done() || len(check.Outcome.Result.Blockers) > 0:
		return txn.Refuse("cannot promote the standby cluster: %s has not passed the preflight check", tx.Name(t.Node))
	}
	reached := check.Outcome.Result.Place()
	if final, planned := model.ParsePlaceToken(promotion.At); planned &&
		(check.Args.Place() != final || reached.Position != final.Position) {
		return txn.Refuse("%s has not confirmed that it is at the replication position in "+
			"standby.promote.at (%s)", tx.Name(t.Node), final)
	}
	loss := "; nothing was lost"
	if promotion.AcceptDataLoss {
		loss = "; any later writes of the source cluster are MISSING here" + upgrade.Detail(t.Reason)
	}
	tx.Event("standby", model.EventClusterPromoted, t.Node, 0, promotion.AcceptDataLoss,
		"the standby cluster was promoted at %s%s", reached, loss)
	first := model.Transition{
		Node: t.Node, Slot: t.Slot, Epoch: tx.State.Standby.Epoch + 1, Goal: tx.State.Complete[model.PartDatabase],
	}
	tx.CancelSteps("the standby cluster was promoted", func(st model.Step) bool {
		return st.Args.Standby || st.OnSecond()
	})
	checkOwnerFrom := checkOwnerFrom(tx)
	tx.State.Standby = nil
	if tx.State.Format >= model.FormatOperations { // a replica that is still on it is merely behind
		primary.NextHistory(tx, reached.History)
	}
	if b := tx.State.Backups; b != nil {
		b.TakeOver, b.CheckOwnerFrom, b.Since, b.Create = true, checkOwnerFrom, tx.At, model.BackupAttempts{}
	}
	return primary.Commit(tx, first)
}

// checkOwnerFrom returns BackupState.CheckOwnerFrom for the pending promotion. Taking over the
// repository fences the source, so a forced promotion (perhaps a drill) must check that the source
// is down. If standby.sources were found unreachable, that check is waived for a while.
func checkOwnerFrom(tx *txn.Tx) time.Time {
	switch policy := tx.State.StandbyPolicy(); {
	case tx.State.Format < model.FormatOperations, !policy.Promote.AcceptDataLoss:
		return time.Time{}
	case len(policy.Sources) > 0:
		return tx.At.Add(model.ForcedPromotionTimeout)
	}
	return tx.At
}
