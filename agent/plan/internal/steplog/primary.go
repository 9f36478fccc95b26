package steplog

import (
	"slices"
	"time"

	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// This file has the facts about the steps that change the primary. They all concern its service,
// State.Primary.Slot. Package ancestry has the promotions themselves.

// ProvenPlace returns the furthest place that node, which reports at, is known to have reached on
// that history. The result of a step since the last start can be newer than the report.
func (l Log) ProvenPlace(node model.NodeID, at model.Place) model.Place {
	for i := len(l.state.Steps) - 1; i >= 0; i-- {
		st := &l.state.Steps[i]
		if st.Node != node || st.Service != l.state.Primary.Slot {
			continue
		}
		if st.Op == model.OpStart { // whatever its outcome, the previous process is gone
			break
		}
		if !st.Outcome.Done() {
			continue
		}
		if l.compareWithStart(st) < 0 {
			break
		}
		// Skip a NoReturn preflight: it outlives trimming, so it may predate a trimmed restart.
		if !st.Outcome.Result.NoReturn {
			at = ancestry.Later(at, st.Outcome.Result.Place())
		}
		if st.Op == model.OpVerify {
			at = ancestry.Later(at, st.Args.Place())
		}
	}
	return at
}

// EndedForMajor reports whether node was stopped by a major upgrade, and promotion kept all writes
// up to that stop. The node's further WAL, up to held, then comes from the conversion, not clients.
func (l Log) EndedForMajor(node model.NodeID, held model.Place, promotion model.Promotion) bool {
	last := l.newest(func(st *model.Step) bool {
		return st.Node == node && st.ID < promotion.Step &&
			(st.Op == model.OpMajorFence || st.Op == model.OpPromote || st.Op == model.OpUnfence)
	})
	if last == nil || last.Op != model.OpMajorFence || !last.Outcome.Done() {
		return false
	}
	end := last.Outcome.Result.Place()
	return end.History == held.History && ancestry.Reaches(promotion.From, end)
}

// FencedAt returns the place that node reported when it was last fenced, or the zero value.
func (l Log) FencedAt(node model.NodeID) model.Place {
	if fence := l.lastDone(node, l.state.Primary.Slot, model.OpFence); fence != nil {
		return fence.Outcome.Result.Place()
	}
	return model.Place{}
}

// RestoredTo returns the end of the restored copy that was last activated on node.
func (l Log) RestoredTo(node model.NodeID) (end model.Place, ok bool) {
	activate := l.newest(func(st *model.Step) bool {
		return st.Op == model.OpRestoreActivate && st.Node == node && st.Outcome.Done()
	})
	copied := l.newest(func(st *model.Step) bool {
		return activate != nil && st.ID < activate.ID && st.Op == model.OpRestoreCopy && st.Node == node &&
			st.Outcome.Done() && st.Outcome.Result.Backup != nil && st.Outcome.Result.Backup.Restored != nil
	})
	if copied == nil {
		return end, false
	}
	return copied.Outcome.Result.Backup.Restored.End, true
}

// MayHaveOwnHistory reports whether a promotion was planned for node, and no step since was to make
// it a replica.
func (l Log) MayHaveOwnHistory(node model.NodeID) bool {
	last := l.newest(func(st *model.Step) bool {
		mayFollow := st.Op == model.OpFollow && (st.Open() || st.Outcome.Status != model.StatusFailed)
		return st.Node == node && (st.Op == model.OpPromote || mayFollow || replacesData(st))
	})
	return last != nil && last.Op == model.OpPromote
}

// LastPromotionFailed reports whether the last attempt to promote node failed or timed out.
func (l Log) LastPromotionFailed(node model.NodeID) bool { return len(l.PromotionFailures(node)) > 0 }

// PromotionFailures returns node's promotions that failed or timed out since its last success.
func (l Log) PromotionFailures(node model.NodeID) (failed Attempts) {
	for _, st := range l.Attempts(node, l.state.Primary.Slot, model.OpPromote, 0) {
		if st.Outcome.Done() {
			failed = nil
		} else if Failed(&st) && st.Outcome.Status != model.StatusCancelled {
			failed = append(failed, st)
		}
	}
	return failed
}

// FirstPromotionInEpoch returns the promotion that made the primary writable in its epoch, or nil.
func (l Log) FirstPromotionInEpoch() *model.Step {
	return l.all(func(st *model.Step) bool { return st.Op == model.OpPromote && st.Args.Epoch == l.state.Primary.Epoch }).FirstDone()
}

// FinalFence returns the fence after which node accepted no writes before the current epoch, or
// nil if there was none, as after the loss of its host.
func (l Log) FinalFence(node model.NodeID) *model.Step {
	last := l.newest(func(st *model.Step) bool {
		return st.Node == node && (st.Op == model.OpFence && st.Outcome.Done() && st.Outcome.Result.Slots != nil ||
			st.Op == model.OpPromote && st.Args.Epoch < l.state.Primary.Epoch)
	})
	if last == nil || last.Op != model.OpFence {
		return nil
	}
	return last
}

// PrimaryRestartedInEpoch reports whether the primary was started after it was chosen. It may then
// have less data than it was chosen for. A start that failed or timed out may still have worked.
func (l Log) PrimaryRestartedInEpoch() bool {
	primary := l.state.Primary
	start := l.LastClosed(primary.Node, primary.Slot, model.OpStart, 0)
	return start != nil && start.Outcome.Ended.After(primary.Since) || l.RestartedSince(l.newest(func(st *model.Step) bool {
		return st.Node == primary.Node && st.Service == primary.Slot && st.Outcome.Done() &&
			!st.Outcome.Ended.After(primary.Since)
	}))
}

// UnpromotedStart returns the newest successful start of a service if no successful promotion has
// followed it, or nil.
func (l Log) UnpromotedStart(node model.NodeID, service string) *model.Step {
	start := l.lastDone(node, service, model.OpStart)
	promote := l.lastDone(node, service, model.OpPromote)
	if start == nil || promote != nil && promote.ID >= start.ID {
		return nil
	}
	return start
}

// PrimaryRuleFailedAfter reports whether a step of the primary rule, such as a switchover's fence
// or verify, has failed on node after t.
func (l Log) PrimaryRuleFailedAfter(node model.NodeID, t time.Time) bool {
	return l.newest(func(st *model.Step) bool {
		return st.Rule == model.RulePrimary && st.Node == node && Failed(st) && st.Outcome.Ended.After(t)
	}) != nil
}

// LastCandidateCheck returns node's newest closed preflight if a switchover asked for it, or nil.
func (l Log) LastCandidateCheck(node model.NodeID) *model.Step {
	last := l.LastClosed(node, l.state.Primary.Slot, model.OpPreflight, 0)
	if last == nil || !isCandidateCheck(*last) {
		return nil
	}
	return last
}

// LastSyncCount returns the number of synchronous replicas that the primary's last successful sync
// step or promotion set.
func (l Log) LastSyncCount() (count int, known bool) {
	if last := l.lastSync(); last != nil {
		return last.Args.Sync.Replicas, true
	}
	return 0, false
}

// LastSyncWasDefault reports whether the primary was last given the default durability.
func (l Log) LastSyncWasDefault() bool {
	last := l.lastSync()
	return last != nil && last.Args.Sync.Default
}

func (l Log) lastSync() *model.Step {
	return l.newest(func(st *model.Step) bool {
		return st.Node == l.state.Primary.Node && (st.Op == model.OpSync || st.Op == model.OpPromote) &&
			st.Args.Sync != nil && st.Outcome.Done()
	})
}

// FailedPromotions returns the attempts to promote or unfence the primary that have failed in its
// epoch since it was last promoted.
func (l Log) FailedPromotions() (failed Attempts) {
	p := l.state.Primary
	for i := range l.state.Steps {
		st := &l.state.Steps[i]
		switch {
		case st.Op != model.OpPromote && st.Op != model.OpUnfence:
		case st.Node != p.Node || st.Args.Epoch != p.Epoch || st.Open():
		case st.Outcome.Done():
			failed = slices.DeleteFunc(failed, func(o model.Step) bool {
				return st.Op == model.OpPromote || o.Op == st.Op
			})
		case st.Outcome.Status != model.StatusCancelled:
			failed = append(failed, *st)
		}
	}
	return failed
}

// AbortedFences returns the fences, ended after t, of switchovers that left the primary in its
// role.
func (l Log) AbortedFences(t time.Time) Attempts {
	p, sw := l.state.Primary, l.state.Switchover
	return slices.DeleteFunc(l.Attempts(p.Node, p.Slot, model.OpFence, 0), func(st model.Step) bool {
		return st.Open() || st.Rule != model.RulePrimary || st.Args.Kill || st.Args.Epoch != p.Epoch ||
			!st.Outcome.Ended.After(t) || sw != nil && st.ID >= sw.FirstStep
	})
}

// FailedAfter returns the steps that failed after t, except those of backups.
func (l Log) FailedAfter(t time.Time) Attempts {
	return l.all(func(st *model.Step) bool { return Failed(st) && st.Outcome.Ended.After(t) && !st.Op.InBackupLane() })
}

// SlotReportsAfter returns the steps since a promotion in which a former primary has named its
// logical replication slots.
func (l Log) SlotReportsAfter(promotion *model.Step) Attempts {
	return l.all(func(st *model.Step) bool {
		return st.ID > promotion.ID && st.Node != promotion.Node && !st.Open() && len(st.Outcome.Result.Slots) > 0
	})
}

// SyncSettings returns the successful steps that have set the primary's synchronous replicas in
// this epoch, oldest first. The oldest may have been trimmed.
func (l Log) SyncSettings() (all []*model.Step) {
	primary := l.state.Primary
	for i := range l.state.Steps {
		st := &l.state.Steps[i]
		if st.Node == primary.Node && st.Args.Sync != nil && (st.Op == model.OpSync || st.Op == model.OpPromote) &&
			!st.Since.Before(primary.Since) && st.Outcome.Done() {
			all = append(all, st)
		}
	}
	return all
}
