package state

import (
	"reflect"
	"slices"
	"time"

	"ferryman/model"
	"ferryman/upgrade"
)

// acceptStandby adapts the state to the standby block of a new desired state.
func (a *applier) acceptStandby(old *model.Accepted) error {
	if block := a.s.Accepted.Document.Standby; block != nil && old != nil && !reflect.DeepEqual(block, old.Document.Standby) {
		a.s.ReplacedBy = ""
	}
	policy := a.s.StandbyPolicy()
	initialising := a.openStep(func(st model.Step) bool { return st.Op == model.OpInitialise })
	switch {
	case a.s.Standby != nil && policy == nil && a.s.Initialised:
		return refuse("this is a standby cluster, but the desired state has no standby block; set " +
			"standby.promote, and remove the block once the cluster has a primary")
	case policy == nil:
		a.s.Standby = nil
	case a.s.Standby != nil:
		a.s.Standby.FirstStep = a.s.LastStep + 1
	case !a.s.Initialised && !a.s.Restore.Open() && initialising == nil:
		a.s.Standby = &model.StandbyState{Since: a.at, Epoch: 1, FirstStep: a.s.LastStep + 1}
	case policy.Promote == nil && !policy.Demote:
		return refuse("adding a standby block would make this cluster a read-only standby and stop all " +
			"writes; add standby.demote: true to confirm")
	case a.s.WantsDemotion() && a.s.Major != nil && !a.s.Major.Fenced.IsZero() && len(a.s.Major.Nodes) > 0:
		return refuse("the cluster cannot become a standby before the major upgrade has ended on all nodes; " +
			"wait for it, and release its reserve with `ferryman rollout release-reserve`")
	}
	a.acceptForcedPromotion()
	return nil
}

// acceptForcedPromotion records a new request for a promotion with acceptDataLoss. A desired state
// that merely still has the key is not one: it may be an unrelated change, made days later.
func (a *applier) acceptForcedPromotion() {
	if a.s.Standby == nil {
		return
	}
	switch p, forced := a.s.StandbyPolicy().Promote, &a.s.Standby.Forced; {
	case p == nil || !p.AcceptDataLoss:
		*forced = model.ForcedPromotion{}
	case forced.Requested.IsZero() || p.Attempt > forced.Attempt:
		*forced = model.ForcedPromotion{Attempt: p.Attempt, Requested: a.at}
	}
}

// cancelPromotionIfSourceLives cancels a promotion with acceptDataLoss whose check has reached the
// source. If it waited instead, the next partition between the sites would make both writable.
func (a *applier) cancelPromotionIfSourceLives(check model.Step) {
	p, source := a.s.PendingPromotion(), check.Outcome.Result.LiveSource
	if p != nil && p.AcceptDataLoss && source != "" && check.ID >= a.s.Standby.FirstStep {
		a.cancelPromotion("the source server " + source + " was still running")
	}
}

func (a *applier) cancelPromotion(reason string) {
	a.s.Standby.Forced.Cancelled = reason
	a.event("standby", model.EventPromotionCancelled, "", 0, true, "%s", a.s.CancelledPromotion())
}

// standbyMove applies a transition of a standby cluster.
func (a *applier) standbyMove(t model.Transition) error {
	switch {
	case a.s.Standby == nil:
		return refuse("this is not a standby cluster")
	case t.Kind == model.MovePromoteCluster:
		return a.promoteCluster(t)
	case t.Kind == model.MoveExpirePromotion && !a.s.PromotionExpired(a.at):
		return refuse("no promotion has expired")
	case t.Kind == model.MoveExpirePromotion:
		a.cancelPromotion("the promotion did not finish within " + model.Period(model.ForcedPromotionTimeout).String())
		return nil
	case a.s.Initialised:
		return refuse("the standby cluster already has a database")
	}
	a.s.Initialised, a.s.Founder = true, t.Node
	a.recordFirstVersion(t.Goal)
	a.event("standby", model.EventStandbyStarted, t.Node, 0, false,
		"%s has cloned the source cluster's database and is replicating from that cluster", a.name(t.Node))
	return nil
}

// demoteCluster ends the last epoch that has a primary.
func (a *applier) demoteCluster() error {
	final, fenced := a.s.DemotionProof(a.at)
	switch {
	case !a.s.WantsDemotion():
		return refuse("cannot demote the cluster: the desired state does not request a " +
			"demotion (standby.demote)")
	case !fenced:
		return refuse("the primary %s may still accept writes", a.name(a.s.Primary.Node))
	}
	const reason = "the cluster was demoted to a standby"
	a.cancelSteps(reason, func(st model.Step) bool { return st.Service != "" || st.Op.InBackupLane() })
	a.event("standby", model.EventClusterDemoted, a.s.Primary.Node, 0, true,
		"the cluster was demoted to a standby; to promote another cluster "+
			"without data loss, set standby.promote.at to %s in that cluster's desired state", final.Token())
	a.s.Standby = &model.StandbyState{
		Since: a.at, Epoch: a.s.Primary.Epoch + 1, Final: &final, FirstStep: a.s.LastStep + 1,
	}
	var past []string
	if p := a.s.Primary; a.s.Format >= model.FormatOperations { // a node that is away still has one
		past = slices.DeleteFunc(slices.Concat(a.s.Histories, []string{p.Before, p.History}), func(h string) bool { return h == "" })
	}
	a.s.Primary, a.s.Histories, a.s.Asynchronous = model.Primary{}, newest(past, keepHistories), nil
	a.s.NodeRequests, a.s.Scheduled, a.s.Outage = nil, nil, nil
	return nil
}

// promoteCluster chooses the first primary. Its check proves that it has all that it must have.
func (a *applier) promoteCluster(t model.Transition) error {
	promotion, check := a.s.StandbyPolicy().Promote, a.s.PromotionCheck(t.Node)
	switch {
	case promotion == nil:
		return refuse("the desired state does not promote the cluster (standby.promote is not set)")
	case a.s.PendingPromotion() == nil || a.s.PromotionExpired(a.at):
		return refuse("the promotion was cancelled or has expired")
	case check == nil || check.Service != t.Slot || !check.Outcome.Done() || len(check.Outcome.Result.Blockers) > 0:
		return refuse("cannot promote the standby cluster: %s has not passed the preflight check", a.name(t.Node))
	}
	reached := check.Outcome.Result.Place()
	if final, planned := model.ParsePlaceToken(promotion.At); planned &&
		(check.Args.Place() != final || reached.Position != final.Position) {
		return refuse("%s has not confirmed that it is at the replication position in "+
			"standby.promote.at (%s)", a.name(t.Node), final)
	}
	loss := "; nothing was lost"
	if promotion.AcceptDataLoss {
		loss = "; any later writes of the source cluster are MISSING here" + upgrade.Detail(t.Reason)
	}
	a.event("standby", model.EventClusterPromoted, t.Node, 0, promotion.AcceptDataLoss,
		"the standby cluster was promoted at %s%s", reached, loss)
	first := model.Transition{
		Node: t.Node, Slot: t.Slot, Epoch: a.s.Standby.Epoch + 1, Goal: a.s.Complete[model.PartDatabase],
	}
	a.cancelSteps("the standby cluster was promoted", func(st model.Step) bool {
		return st.Args.Standby || st.OnSecond()
	})
	checkOwnerFrom := a.checkOwnerFrom()
	a.s.Standby = nil
	if a.s.Format >= model.FormatOperations { // a replica that is still on it is merely behind
		a.nextHistory(reached.History)
	}
	if b := a.s.Backups; b != nil {
		b.TakeOver, b.CheckOwnerFrom, b.Since, b.Create = true, checkOwnerFrom, a.at, model.BackupAttempts{}
	}
	return a.primary(first)
}

// checkOwnerFrom returns BackupState.CheckOwnerFrom for the pending promotion. Taking the
// repository fences the source, so a drill must not do it. The silence of standby.sources is
// evidence that the source is down, but only for a while.
func (a *applier) checkOwnerFrom() time.Time {
	switch policy := a.s.StandbyPolicy(); {
	case a.s.Format < model.FormatOperations, !policy.Promote.AcceptDataLoss:
		return time.Time{}
	case len(policy.Sources) > 0:
		return a.at.Add(model.ForcedPromotionTimeout)
	}
	return a.at
}
