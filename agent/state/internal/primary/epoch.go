// Package primary changes which node is the primary: epochs, switchovers, failovers, the lease and
// the synchronous set.
package primary

import (
	"fmt"
	"maps"
	"slices"

	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// RecordHistory records that the primary's history changed after its promotion.
func RecordHistory(tx *txn.Tx, t model.Transition) error {
	p := &tx.State.Primary
	switch promotion := tx.OpenStep(func(st model.Step) bool { return st.Op == model.OpPromote && st.Node == t.Node }); {
	case p.Epoch == 0 || t.History == "" || t.History == p.History:
		return txn.Refuse("internal error: the primary's new timeline or replication ID was not recorded, " +
			"because it is empty or unchanged, or the cluster has no stable primary")
	case t.Node != p.Node || t.Epoch != p.Epoch:
		return txn.Refuse("the primary of epoch %d is %s", p.Epoch, tx.Name(p.Node))
	case promotion != nil:
		return txn.Refuse("the promotion (operation %d) has not finished", promotion.ID)
	}
	NextHistory(tx, t.History)
	tx.Event("primary", model.EventHistoryChanged, t.Node, 0, false,
		"primary %s now writes on %s (epoch %d)", tx.Name(t.Node), model.HistoryText(t.History), p.Epoch)
	return nil
}

// SetLease changes the primary's lease. The longest outstanding grant may be shortened only by a
// leader that has waited for it to expire, or has seen the primary give it up. suspension says why
// a lease is removed although failover is automatic.
func SetLease(tx *txn.Tx, next *model.Lease, suspension string) error {
	p, old := tx.State.Primary, tx.State.Primary.Lease
	const unexpired = "cannot change the primary's lease yet: an earlier lease of %s may not have expired"
	switch {
	case p.Epoch == 0:
		return txn.Refuse("there is no primary yet")
	case next == nil && old == nil:
		return txn.Refuse("the primary has no lease")
	case next == nil:
		tx.State.Primary.Lease, tx.State.Primary.Granted = nil, old.Longest
		change := "failover is now manual"
		if suspension != "" {
			change = "automatic failover is suspended because " + suspension
		}
		tx.Event("lease", model.EventLeaseRemoved, p.Node, 0, false,
			"%s; primary %s no longer needs a lease", change, tx.Name(p.Node))
		return nil
	case tx.State.Suspension != nil:
		return txn.Refuse("the primary cannot get a lease while automatic failover is suspended")
	case next.Length < model.MinLeaseTTL || next.Longest < next.Length:
		return txn.Refuse("invalid lease for the primary: its duration (%s) must be between the minimum and "+
			"the longest duration granted so far (%s)", next.Length, next.Longest)
	case old == nil && (next.Enforced || next.Longest > max(next.Length, p.Granted)):
		return txn.Refuse("internal error: a new primary lease must not be marked as enforced yet, or " +
			"record a longer maximum duration than it has")
	case old == nil && next.Longest < p.Granted:
		return txn.Refuse(unexpired, p.Granted)
	case old == nil:
		tx.Event("lease", model.EventLeaseStarted, p.Node, 0, false,
			"enabling automatic failover: primary %s is acquiring a lease (duration %s)", tx.Name(p.Node), next.Length)
	case next.Longest < old.Longest && (next.Length != old.Length || next.Longest != next.Length):
		return txn.Refuse(unexpired, old.Longest)
	case old.Enforced && !next.Enforced:
		return txn.Refuse("internal error: cannot turn off enforcement of the primary's lease " +
			"without removing the lease")
	case next.Enforced && !old.Enforced:
		tx.Event("lease", model.EventLeaseEnforced, p.Node, 0, false,
			"automatic failover is active: primary %s holds its lease, enforced by "+
				"the fencing watchdog (ferryman-guard)",
			tx.Name(p.Node))
	case next.Length != old.Length:
		tx.Event("lease", model.EventLeaseChanged, p.Node, 0, false,
			"the lease duration of primary %s changed from %s to %s", tx.Name(p.Node), old.Length, next.Length)
	}
	lease := *next
	if lease.Serial, lease.Revision = tx.State.LastEvent, 0; old != nil {
		lease.Serial, lease.Revision = old.Serial, old.Revision
	}
	if lease.Length < lease.Longest && tx.State.Format >= model.FormatLeaseRevisions {
		lease.Revision++
	}
	tx.State.Primary.Lease, tx.State.Primary.Granted = &lease, 0
	return nil
}

// AbandonConversions marks for cloning the replicas that a committed upgrade has not finished
// converting.
func AbandonConversions(tx *txn.Tx) {
	m := tx.State.Major
	if m == nil || m.Committed.IsZero() {
		return
	}
	late := []model.MajorStage{model.StagePrepared, model.StageHalted, model.StageConverted}
	for id, stage := range m.Nodes {
		if id != m.Reserve && slices.Contains(late, stage) {
			m.Nodes[id] = model.StageObsolete
			tx.CancelSteps("the node will be cloned instead", func(st model.Step) bool {
				return st.Node == id && st.Rule == model.RuleMajor
			})
		}
	}
}

// Commit is the commit point of a switchover or failover: it starts a new epoch. The step history
// must prove that the old primary accepts no writes and that no guaranteed write is lost.
func Commit(tx *txn.Tx, t model.Transition) error {
	p := tx.State.Primary
	m, ok := tx.State.Members[t.Node]
	var err error
	switch {
	case !ok || m.Witness:
		return txn.Refuse("%s is not a database node", t.Node)
	case t.Epoch != p.Epoch+1 && p.Epoch > 0 || t.Epoch == 0:
		return txn.Refuse("the new primary has the wrong epoch: the current epoch is %d, so the next must "+
			"be %d, not %d", p.Epoch, p.Epoch+1, t.Epoch)
	case tx.State.Standby != nil:
		return txn.Refuse("a standby cluster has no primary")
	case p.Epoch == 0 && !tx.State.Initialised:
		return txn.Refuse("the database is not initialised")
	case p.Epoch == 0:
		tx.RecordFirstVersion(t.Goal)
	case tx.State.Failover != nil && tx.State.Failover.KeepsWrites && t.Lost:
		return txn.Refuse("the failover could lose acknowledged writes, and nobody has accepted that")
	case tx.State.Failover != nil:
		err = commitFailover(tx, m)
	default:
		err = commitSwitchover(tx, m)
	}
	if err != nil {
		return err
	}
	NextHistory(tx, "")                            // the promotion will report the new one
	if tx.State.Restore.In(model.RestoreFencing) { // its proof concerned the old primary
		tx.EnterRestorePhase(model.RestoreReady)
	}
	tx.State.Asynchronous = slices.DeleteFunc(slices.Clone(tx.State.Asynchronous), func(id model.NodeID) bool { return id == t.Node })
	tx.State.Primary = model.Primary{
		Node: t.Node, Slot: t.Slot, Epoch: t.Epoch, Since: tx.At, Before: tx.State.Primary.Before,
		Lease: NextLease(tx, t.Node), SyncReplicas: NextSyncReplicas(tx), PassedOver: t.PassedOver,
	}
	code := model.EventPrimaryChosen
	if t.Lost {
		code = model.EventPrimaryChosenWithLoss
	}
	tx.Emit(model.Event{Kind: "primary", Code: code, Node: t.Node, Bad: t.Lost, Kept: t.Kept,
		Text: fmt.Sprintf("%s was chosen as the primary of epoch %d%s", m.Name, t.Epoch, upgrade.Detail(t.Reason))})
	return nil
}

// NextLease returns the lease for a new epoch. Grants of earlier epochs matter only if the same
// node stays the primary.
func NextLease(tx *txn.Tx, to model.NodeID) *model.Lease {
	p := tx.State.Primary
	if p.Lease == nil {
		return nil
	}
	l := *p.Lease
	l.Length = tx.State.Accepted.Document.WithDefaults().Database.Failover.LeaseTTL
	if l.Longest = l.Length; to == p.Node { // it may be writing although declared dead
		l.Longest = max(l.Length, p.Lease.Longest)
	}
	return &l
}

// KeepHistories is the number of histories retained in addition to the last two.
const KeepHistories = 16

// NextHistory makes h the primary's history and retains the previous one.
func NextHistory(tx *txn.Tx, h string) {
	p := &tx.State.Primary
	if p.History != "" {
		if p.Before != "" {
			tx.State.Histories = append(txn.Newest(tx.State.Histories, KeepHistories-1), p.Before)
		}
		p.Before = p.History
	} else if initial := initialHistory(tx); p.Before == "" && h != "" && initial != h {
		p.Before = initial
	}
	p.History = h
}

// initialHistory returns the history from which the primary was first promoted in its epoch, or "".
// A crash can take it back there, and that history must not look new then. It is not recorded while
// nodes are superseded, because they may have discarded writes on it.
func initialHistory(tx *txn.Tx) string {
	s := &tx.State
	for _, st := range s.Steps {
		if st.Op == model.OpPromote && st.Args.Epoch == s.Primary.Epoch && len(s.Superseded) == 0 && s.Format >= model.FormatCauses {
			return st.Args.History
		}
	}
	return ""
}

// SupersedeAllBut marks the data of all other nodes, and the timelines that led to them, as
// obsolete.
func SupersedeAllBut(tx *txn.Tx, keep model.NodeID) {
	tx.State.Superseded = slices.DeleteFunc(slices.Sorted(maps.Keys(tx.State.Members)), func(id model.NodeID) bool {
		return id == keep || tx.State.Members[id].Witness
	})
	tx.State.Histories, tx.State.Primary.Before, tx.State.Primary.History = nil, "", ""
	tx.State.SupersededByRestore = false
	AbandonConversions(tx)
}

// Impose begins an epoch, without a lease, for the primary that an operator's command chose.
// It cancels the steps on all services for the given reason.
func Impose(tx *txn.Tx, m model.Member, command, reason string) {
	tx.CancelSteps(reason, func(st model.Step) bool { return st.Service != "" })
	tx.State.Asynchronous = nil
	p := tx.State.Primary
	tx.State.Primary = model.Primary{Node: m.ID, Slot: p.Slot, Epoch: p.Epoch + 1, Since: tx.At,
		History: p.History, Before: p.Before, Granted: p.Granted}
	tx.Event("primary", model.EventPrimaryChosen, m.ID, 0, false,
		"%s is the primary of epoch %d after `ferryman %s`", m.Name, p.Epoch+1, command)
}

func CheckNotSuperseded(tx *txn.Tx, id model.NodeID) error {
	if !tx.State.IsSuperseded(id) {
		return nil
	}
	if err := tx.CheckNotHeld(id); err != nil {
		return err
	}
	if err := tx.Check(operation.Requests[model.RequestUnmanage]); err != nil {
		return txn.Refuse("the data on %s were superseded by the data of another node; choose another node, "+
			"or wait until this one has been re-cloned", tx.Name(id)) // a pause would be refused now
	}
	return txn.Refuse("the data on %[1]s were superseded by the data of another node; wait until the node "+
		"has been re-cloned or, to use its data instead, run `ferryman pause` and `ferryman resume "+
		"--authoritative %[1]s`", tx.Name(id))
}

// ClearSuperseded removes a node from State.Superseded once st has replaced its data.
func ClearSuperseded(tx *txn.Tx, st model.Step) {
	if st.Op == model.OpClone && st.Args.Force && st.Outcome.Done() {
		// The node may have archived undone writes, which the catalog must show for an undo.
		if b := tx.State.Backups; b != nil && tx.State.Format >= model.FormatInPlace && tx.State.SupersededByRestore && tx.State.IsSuperseded(st.Node) {
			b.Prepare.Requested = tx.State.LastStep + 1
		}
		tx.State.Superseded = tx.OtherMembers(tx.State.Superseded, st.Node)
	}
}

// Replace begins an epoch for m that shares no history with the previous ones. The lease is
// dropped, as in a pause, because there is no replica to fail over to.
func Replace(tx *txn.Tx, m model.Member, command, reason string) {
	SupersedeAllBut(tx, "")
	if tx.State.Rollout.Open() { // only the updates of a halted rollout can be left; repair takes over
		maps.DeleteFunc(tx.State.Rollout.Updates, func(_ model.NodeID, p model.NodeUpdate) bool {
			return p.Part == model.PartDatabase
		})
	}
	if p := &tx.State.Primary; p.Lease != nil {
		p.Granted = p.Lease.Longest
	}
	tx.State.Failover, tx.State.NodeRequests = nil, nil
	Impose(tx, m, command, reason)
}
