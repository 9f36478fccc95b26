package state

import (
	"slices"
	"time"

	"ferryman/internal/rules/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// move applies one transition.
func (a *applier) move(t model.Transition) error {
	action := operation.Moves[t.Kind]
	if t.Kind == model.MoveBeginPassage && upgrade.Paused(a.s, a.s.Rollout.Part(t.Part)).Open() {
		action.Despite |= operation.RolloutPause // an operator has asked for a rollback since
	}
	if err := a.check(action); err != nil {
		return err
	}
	switch t.Kind {
	case model.MoveBeginPassage:
		return a.beginPassage(t)
	case model.MoveEndPassage:
		return a.endPassage(t)
	case model.MovePart:
		return a.part(t)
	case model.MoveSupersede:
		return a.supersede()
	case model.MoveBeginSwitchover:
		return a.beginSwitchover(t.Node, t.By, t.Lost)
	case model.MoveBackSwitchover:
		return a.backSwitchover(t.Reason)
	case model.MoveEndSwitchover:
		return a.endSwitchover()
	case model.MoveBeginFailover:
		return a.beginFailover(model.Failover{Why: t.Reason})
	case model.MoveBackFailover:
		return a.backFailover(t.Reason)
	case model.MoveCarryAgents:
		return a.reopenForAgent(t.Node)
	case model.MoveFenced:
		return a.fenced(t)
	case model.MoveSyncReplicas:
		return a.syncReplicas(t)
	case model.MoveHistory:
		return a.history(t)
	case model.MoveLease:
		return a.lease(t.Lease)
	case model.MovePrimary:
		return a.primary(t)
	case model.MoveWant:
		return a.want(t)
	case model.MoveForget:
		return a.forget(t.Node)
	case model.MoveForgetRequest:
		a.s.HostRequest = nil
	case model.MoveEndHold:
		return a.endHolds()
	case model.MoveEndNodeRequest:
		return a.endNodeRequest(t.Node, t.Reason)
	case model.MoveRunSchedule:
		return a.runSchedule(t.Node)
	case model.MoveDropSchedule:
		return a.dropSchedule(t.Reason)
	case model.MoveBeginBootstrap, model.MovePlaceRestore, model.MoveFenceRestore,
		model.MoveCommitRestore, model.MoveBackRestore, model.MoveEndRestore:
		return a.restoreMove(t)
	case model.MoveBeginMajor:
		return a.beginMajor()
	case model.MoveMajor:
		return a.majorMove(t)
	case model.MoveWayBack:
		return a.recordWayBack(t.Reason)
	case model.MoveTopology:
		return a.topology(t)
	case model.MoveDemoteCluster:
		return a.demoteCluster()
	case model.MoveStandbySeeded, model.MovePromoteCluster, model.MoveExpirePromotion:
		return a.standbyMove(t)
	case model.MoveKeys:
		return a.keys()
	case model.MoveRaiseFormat:
		if t.Format <= a.s.Format || t.Format > Format {
			return refuse("cannot raise the cluster state's format version from %d to %d", a.s.Format, t.Format)
		}
		a.event("cluster", model.EventFormatRaised, "", 0, false,
			"the cluster state was upgraded from format %d to %d; older agents can no longer run in this cluster",
			a.s.Format, t.Format)
		a.s.Format = t.Format
	default:
		return refuse("this agent's version does not support the requested change to the cluster state")
	}
	return nil
}

func (a *applier) endHolds() error {
	ended := false
	for _, h := range []**model.Hold{&a.s.Paused, &a.s.Frozen} {
		if *h != nil && !(*h).Until.IsZero() && !a.at.Before((*h).Until) {
			*h, ended = nil, true
		}
	}
	if !ended {
		return refuse("no freeze or rollout pause has expired")
	}
	a.resetProgress()
	a.event("hold", model.EventHoldExpired, "", 0, false, "a freeze or rollout pause has ended, "+
		"because its time limit expired")
	return nil
}

// beginSwitchover starts a switchover. A leaving node may be the candidate only to pass on writes
// that the others lack, and only from FormatKeys on.
func (a *applier) beginSwitchover(to model.NodeID, by string, lacking bool) error {
	p := a.s.Primary
	m, ok := a.s.Members[to]
	stays := m.Want == model.WantActive ||
		lacking && m.Want == model.WantLeaving && !m.Lost && a.s.Format >= model.FormatKeys
	switch err := a.check(operation.BeginSwitchover); {
	case err != nil:
		return err
	case p.Epoch == 0:
		return refuse("there is no primary yet")
	case to == p.Node:
		return refuse("%s is already the primary", a.name(to))
	case !ok || !stays || m.Witness:
		return refuse("%s cannot become the primary: it is not an active database node", a.name(to))
	case a.s.Format >= model.FormatControls && !a.s.Settings(to).Promotable():
		return refuse("%s cannot become the primary: it has %s set; change its nodeSettings first", m.Name, promotionBar(a.s.Settings(to)))
	}
	a.s.Switchover = &model.Switchover{From: p.Node, To: to, Slot: p.Slot, By: by, Began: a.at, FirstStep: a.s.LastStep + 1}
	a.event("switchover", model.EventSwitchoverStarted, to, 0, false,
		"switchover from %s to %s started (%s)", a.name(p.Node), a.name(to), by)
	return nil
}

func (a *applier) backSwitchover(reason string) error {
	sw := a.s.Switchover
	if sw == nil || sw.Committed || sw.Back != "" {
		return refuse("the switchover cannot be aborted: none is in progress, it is already " +
			"being aborted, or the new primary has been chosen")
	}
	sw.Back = reason
	// The switchover's remaining steps must not finish after the primary is unfenced.
	a.cancelSteps("the switchover was aborted", func(st model.Step) bool {
		return st.ID >= sw.FirstStep && st.Rule == model.RulePrimary && st.Op != model.OpFence
	})
	a.event("switchover", model.EventSwitchoverAborted, sw.To, 0, true,
		"switchover from %s to %s was aborted: %s", a.name(sw.From), a.name(sw.To), reason)
	return nil
}

func (a *applier) endSwitchover() error {
	sw := a.s.Switchover
	if sw == nil {
		return refuse("no switchover is in progress")
	}
	if !sw.Committed && sw.Back == "" {
		return refuse("the switchover is in progress")
	}
	if st := a.openStep(func(st model.Step) bool {
		return st.ID >= sw.FirstStep && st.Rule == model.RulePrimary &&
			(st.Op == model.OpFence || st.Op == model.OpUnfence)
	}); st != nil {
		return refuse("operation %d (%s) is still running", st.ID, st.Op)
	}
	a.s.Switchover = nil
	if sw.Committed {
		a.event("switchover", model.EventSwitchoverCompleted, sw.To, 0, false,
			"switchover completed in %s; %s is the primary (epoch %d)",
			a.at.Sub(sw.Began).Round(time.Millisecond), a.name(sw.To), a.s.Primary.Epoch)
	} else {
		a.event("switchover", model.EventSwitchoverRolledBack, sw.From, 0, false,
			"%s remains the primary (epoch %d)", a.name(sw.From), a.s.Primary.Epoch)
	}
	return nil
}

// recordFirstVersion makes the first primary's version the last complete one, which new nodes
// install and rollbacks return to.
func (a *applier) recordFirstVersion(k model.Goal) {
	a.s.Complete = put(a.s.Complete, model.PartDatabase, k)
	if pp := a.s.Rollout.Part(model.PartDatabase); a.s.Rollout.Open() && !pp.Status.Done() {
		pp.From, pp.First = k, false
		a.s.Rollout.Parts[model.PartDatabase] = pp
	}
}

// primary is the commit point of a switchover or failover: it starts a new epoch. The step history
// must prove that the old primary accepts no writes and that no guaranteed write is lost.
func (a *applier) primary(t model.Transition) error {
	p := a.s.Primary
	m, ok := a.s.Members[t.Node]
	var err error
	switch {
	case !ok || m.Witness:
		return refuse("%s is not a database node", t.Node)
	case t.Epoch != p.Epoch+1 && p.Epoch > 0 || t.Epoch == 0:
		return refuse("the new primary has the wrong epoch: the current epoch is %d, so the next must "+
			"be %d, not %d", p.Epoch, p.Epoch+1, t.Epoch)
	case a.s.Standby != nil:
		return refuse("a standby cluster has no primary")
	case p.Epoch == 0 && !a.s.Initialised:
		return refuse("the database is not initialised")
	case p.Epoch == 0:
		a.recordFirstVersion(t.Goal)
	case a.s.Failover != nil:
		err = a.commitFailover(m)
	default:
		err = a.commitSwitchover(m)
	}
	if err != nil {
		return err
	}
	a.nextHistory("")                         // the promotion will report the new one
	if a.s.Restore.In(model.RestoreFencing) { // its proof concerned the old primary
		a.enterPhase(model.RestoreReady)
	}
	a.s.Asynchronous = slices.DeleteFunc(slices.Clone(a.s.Asynchronous), func(id model.NodeID) bool { return id == t.Node })
	holds := 0
	if a.s.Accepted != nil { // the new primary is promoted with the same synchronous setting
		holds = min(p.SyncReplicas, a.s.Accepted.Document.Database.Guarantees())
	}
	a.s.Primary = model.Primary{
		Node: t.Node, Slot: t.Slot, Epoch: t.Epoch, Since: a.at, Before: a.s.Primary.Before,
		Lease: a.nextLease(t.Node), SyncReplicas: holds,
	}
	code := model.EventPrimaryChosen
	if t.Lost {
		code = model.EventPrimaryChosenWithLoss
	}
	a.event("primary", code, t.Node, 0, t.Lost,
		"%s was chosen as the primary of epoch %d%s", m.Name, t.Epoch, upgrade.Detail(t.Reason))
	return nil
}

// nextLease returns the lease for a new epoch. Grants of earlier epochs matter only if the same
// node stays the primary.
func (a *applier) nextLease(to model.NodeID) *model.Lease {
	p := a.s.Primary
	if p.Lease == nil {
		return nil
	}
	l := *p.Lease
	l.Length = a.s.Accepted.Document.WithDefaults().Database.Failover.LeaseTTL
	if l.Longest = l.Length; to == p.Node { // it may be writing although declared dead
		l.Longest = max(l.Length, p.Lease.Longest)
	}
	return &l
}

// keepHistories is the number of histories retained in addition to the last two.
const keepHistories = 16

// nextHistory makes h the primary's history and retains the previous one.
func (a *applier) nextHistory(h string) {
	p := &a.s.Primary
	if p.History != "" {
		if p.Before != "" {
			a.s.Histories = append(newest(a.s.Histories, keepHistories-1), p.Before)
		}
		p.Before = p.History
	}
	p.History = h
}

// commitSwitchover checks the proof for a switchover, which cannot be aborted afterwards.
func (a *applier) commitSwitchover(to model.Member) error {
	sw := a.s.Switchover
	switch fenced, verified := a.s.SwitchoverProof(); {
	case sw == nil || sw.Committed || sw.Back != "" || sw.To != to.ID:
		return refuse("no switchover to %s is in progress", to.Name)
	case fenced == nil:
		return refuse("%s is not fenced", a.name(sw.From))
	case verified == nil:
		return refuse("%s has not confirmed that it has all writes of %s", to.Name, a.name(sw.From))
	}
	sw.Committed = true
	return nil
}

// promotionBar names the setting that keeps a node from being promoted.
func promotionBar(n model.NodeSettings) string {
	if n.NeverPromote {
		return "neverPromote"
	}
	return "applyDelay"
}
