package state

import (
	"fmt"
	"slices"
	"time"

	"ferryman/internal/rules/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// keepFailovers is the number of automatic failovers whose times are retained.
const keepFailovers = 8

// beginFailover starts to replace the primary. Once it is committed, no lease is granted in this
// epoch.
func (a *applier) beginFailover(f model.Failover) error {
	p, action := a.s.Primary, operation.ForcedFailover
	if f.By == "" {
		action = operation.AutoFailover
	}
	switch err := a.check(action); {
	case err != nil:
		return err
	case p.Epoch == 0:
		return refuse("there is no primary yet")
	case f.By == "" && (p.Lease == nil || !p.Lease.Enforced):
		return refuse("automatic failover is not active; only `ferryman failover` can replace %s",
			a.name(p.Node))
	case f.To == p.Node:
		return refuse("%s is the current primary; name the replica to promote", a.name(f.To))
	}
	if sw := a.s.Switchover; sw != nil {
		a.s.Switchover = nil
		a.event("switchover", model.EventSwitchoverAborted, sw.To, 0, true,
			"switchover from %s to %s was aborted: primary %s has failed",
			a.name(sw.From), a.name(sw.To), a.name(p.Node))
	}
	// Cancel every step that could make the old primary writable.
	a.cancelSteps("a failover started", func(st model.Step) bool { return st.Rule == model.RulePrimary })
	f.From, f.Slot, f.Began, f.FirstStep = p.Node, p.Slot, a.at, a.s.LastStep+1
	a.s.Failover = &f
	by := ""
	if f.By != "" {
		by = ", requested by " + f.By
	}
	a.event("failover", model.EventFailoverStarted, f.From, 0, true,
		"failover from %s (epoch %d) started%s: %s", a.name(f.From), p.Epoch, by, f.Why)
	return nil
}

// backFailover cancels a failover because the primary is available again.
func (a *applier) backFailover(reason string) error {
	f := a.s.Failover
	if f == nil || f.Proof != "" {
		return refuse("the failover cannot be cancelled: none is in progress, or the old " +
			"primary has already been fenced")
	}
	for _, st := range a.s.Ledger {
		if st.ID >= f.FirstStep && st.Op == model.OpFence && st.Node == f.From {
			return refuse("the failover cannot be cancelled: operation %d may already have fenced the primary", st.ID)
		}
	}
	a.s.Failover = nil
	a.event("failover", model.EventFailoverCancelled, f.From, 0, false,
		"failover was cancelled; %s remains the primary (epoch %d): %s",
		a.name(f.From), a.s.Primary.Epoch, reason)
	return nil
}

// fenced records the proof that the old primary accepts no writes: a completed fence, an expired
// lease or an operator's confirmation.
func (a *applier) fenced(t model.Transition) error {
	f := a.s.Failover
	if f == nil || f.Proof != "" {
		return refuse("cannot record that the old primary is fenced: no failover is waiting for that")
	}
	killed := func(st model.Step) bool {
		return st.ID >= f.FirstStep && st.Op == model.OpFence && st.Node == f.From && st.Args.Kill && st.Outcome.Done()
	}
	switch {
	case f.Dead:
		f.Proof = f.By + " confirmed that the old primary is down"
	case slices.ContainsFunc(a.s.Ledger, killed):
		f.Proof = "its agent confirmed that the database is stopped and cannot restart as a primary"
	case t.Expired && a.s.Primary.Lease != nil:
		f.Proof = fmt.Sprintf("its lease (%s) has expired", a.s.Primary.Lease.Longest)
	default:
		return refuse("%s is not fenced, and its lease may not have expired", a.name(f.From))
	}
	f.Survey = a.s.LastStep + 1
	a.event("failover", model.EventFailoverFenced, f.From, 0, false,
		"old primary %s is fenced: %s%s", a.name(f.From), f.Proof, upgrade.Detail(t.Reason))
	return nil
}

// commitFailover is the commit point of a failover.
func (a *applier) commitFailover(to model.Member) error {
	f := a.s.Failover
	if why := a.s.CannotReplace(to.ID); why != "" {
		return refuse("%s", why)
	}
	if f.By == "" {
		a.s.Failovers = append(newest(a.s.Failovers, keepFailovers-1), a.at)
	}
	a.s.Failover = nil
	a.event("failover", model.EventFailoverDecided, to.ID, 0, false,
		"failover from %s chose %s as the new primary after %s",
		a.name(f.From), to.Name, a.at.Sub(f.Began).Round(time.Millisecond))
	return nil
}

// syncReplicas records how many replicas have each acknowledged write.
func (a *applier) syncReplicas(t model.Transition) error {
	changing := a.openStep(func(st model.Step) bool {
		return (st.Op == model.OpConfigure || st.Op == model.OpSync) && st.Node == t.Node
	})
	switch {
	case a.s.Primary.Epoch == 0 || t.SyncReplicas < 0:
		return refuse("internal error: the number of synchronous replicas was not recorded, because it " +
			"is negative or the cluster has no stable primary")
	case t.Node != a.s.Primary.Node || t.Epoch != a.s.Primary.Epoch:
		return refuse("the primary of epoch %d is %s", a.s.Primary.Epoch, a.name(a.s.Primary.Node))
	case changing != nil && t.SyncReplicas > a.s.Primary.SyncReplicas:
		return refuse("operation %d is still running and may change the number of synchronous replicas", changing.ID)
	}
	if err := a.setAsynchronous(t.Asynchronous); err != nil {
		return err
	}
	a.s.Primary.SyncReplicas = t.SyncReplicas
	a.event("primary", model.EventSyncReplicasChanged, t.Node, 0, false,
		"commits on %s %s", a.name(t.Node), describeSync(t.SyncReplicas))
	return nil
}

func describeSync(replicas int) string {
	switch replicas {
	case 0:
		return "are not guaranteed to be on a replica"
	case 1:
		return "are confirmed by 1 synchronous replica"
	}
	return fmt.Sprintf("are confirmed by %d synchronous replicas", replicas)
}

// history records that the primary's history changed after its promotion.
func (a *applier) history(t model.Transition) error {
	p := &a.s.Primary
	switch promotion := a.openStep(func(st model.Step) bool { return st.Op == model.OpPromote && st.Node == t.Node }); {
	case p.Epoch == 0 || t.History == "" || t.History == p.History:
		return refuse("internal error: the primary's new timeline or replication ID was not recorded, " +
			"because it is empty or unchanged, or the cluster has no stable primary")
	case t.Node != p.Node || t.Epoch != p.Epoch:
		return refuse("the primary of epoch %d is %s", p.Epoch, a.name(p.Node))
	case promotion != nil:
		return refuse("the promotion (operation %d) has not finished", promotion.ID)
	}
	a.nextHistory(t.History)
	a.event("primary", model.EventHistoryChanged, t.Node, 0, false,
		"primary %s now writes on %s (epoch %d)", a.name(t.Node), model.HistoryText(t.History), p.Epoch)
	return nil
}

// lease changes the primary's lease. The longest outstanding grant may be shortened only by a
// leader that has waited for it to expire.
func (a *applier) lease(next *model.Lease) error {
	p, old := a.s.Primary, a.s.Primary.Lease
	const unexpired = "cannot change the primary's lease yet: an earlier lease of %s may not have expired"
	switch {
	case p.Epoch == 0:
		return refuse("there is no primary yet")
	case next == nil && old == nil:
		return refuse("the primary has no lease")
	case next == nil:
		a.s.Primary.Lease, a.s.Primary.Granted = nil, old.Longest
		a.event("lease", model.EventLeaseRemoved, p.Node, 0, false,
			"failover is now manual; primary %s no longer needs a lease", a.name(p.Node))
		return nil
	case next.Length < model.MinLeaseTTL || next.Longest < next.Length:
		return refuse("invalid lease for the primary: its duration (%s) must be between the minimum and "+
			"the longest duration granted so far (%s)", next.Length, next.Longest)
	case old == nil && (next.Enforced || next.Longest > max(next.Length, p.Granted)):
		return refuse("internal error: a new primary lease must not be marked as enforced yet, or " +
			"record a longer maximum duration than it has")
	case old == nil && next.Longest < p.Granted:
		return refuse(unexpired, p.Granted)
	case old == nil:
		a.event("lease", model.EventLeaseStarted, p.Node, 0, false,
			"enabling automatic failover: primary %s is acquiring a lease (duration %s)", a.name(p.Node), next.Length)
	case next.Longest < old.Longest && (next.Length != old.Length || next.Longest != next.Length):
		return refuse(unexpired, old.Longest)
	case old.Enforced && !next.Enforced:
		return refuse("internal error: cannot turn off enforcement of the primary's lease " +
			"without removing the lease")
	case next.Enforced && !old.Enforced:
		a.event("lease", model.EventLeaseEnforced, p.Node, 0, false,
			"automatic failover is active: primary %s holds its lease, enforced by "+
				"the fencing watchdog (ferryman-guard)",
			a.name(p.Node))
	case next.Length != old.Length:
		a.event("lease", model.EventLeaseChanged, p.Node, 0, false,
			"the lease duration of primary %s changed from %s to %s", a.name(p.Node), old.Length, next.Length)
	}
	lease := *next
	if lease.Serial = a.s.LastEvent; old != nil {
		lease.Serial = old.Serial
	}
	a.s.Primary.Lease, a.s.Primary.Granted = &lease, 0
	return nil
}

// failover handles `ferryman failover`.
func (a *applier) failover(r model.Request) error {
	var to model.NodeID
	if r.Node != "" {
		m, err := a.member(r.Node)
		if err != nil {
			return err
		}
		if m.Witness || m.Lost || m.ID == a.s.Primary.Node {
			return refuse("%s cannot be promoted: it is the current primary, a witness or a lost node; "+
				"name a replica to promote",
				m.Name)
		}
		to = m.ID
	}
	a.s.Failovers = nil
	f := a.s.Failover
	switch {
	case f != nil && to == "" && !r.Dead:
		return refuse("a failover is already in progress; to force it and accept possible data loss, " +
			"name the node to promote or pass --primary-is-dead")
	case f != nil:
		f.By, f.To, f.Dead = r.By, to, f.Dead || r.Dead
		return nil
	case r.Dead:
		return a.beginFailover(model.Failover{Why: "an operator declared the primary dead", By: r.By, To: to, Dead: true})
	case a.s.Primary.Lease == nil || !a.s.Primary.Lease.Enforced:
		return refuse("failover is manual, so Ferryman cannot tell whether %s still accepts writes; "+
			"make sure that it is down, then rerun with --primary-is-dead", a.name(a.s.Primary.Node))
	}
	return nil // the planner replaces the primary if it has failed
}
