package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// The limits of replica repair; see docs/decisions/0015-repair.md.
const (
	reconnectAfter = 30 * time.Second // without a stream or any progress
	hungAfter      = 5 * time.Minute  // without a response or any progress
	repairWindow   = time.Hour
	maxRewinds     = 2
	maxClones      = 3
)

// remedies summarises what has been tried on a replica under the current primary.
type remedies struct {
	// Since the replica last connected to the primary:
	rewinds, clones int // successful ones
	rewindFailed    bool
	starts          int // since the last successful rewind or clone, if that is later

	follows      int // during the current outage
	lastFollow   *ferryman.Outcome
	restarted    bool // during the current outage or repairWindow
	recentClones int  // that preserved a data directory, within repairWindow
	busy         bool // a step is open
}

func (x *situation) remediesTried(n upgrade.Node, slot string) (r remedies) {
	for i := range x.s.Ledger {
		st := &x.s.Ledger[i]
		if st.Node != n.ID() || st.Service != slot {
			continue
		}
		o := st.Outcome
		r.busy = r.busy || o == nil
		if o == nil || o.Status == ferryman.StatusCancelled || st.Since.Before(x.s.Primary.Since) {
			continue
		}
		inOutage := !n.View.DownSince.IsZero() && !o.Ended.Before(n.View.DownSince)
		recent := x.now.Sub(o.Ended) < repairWindow
		switch {
		case st.Op == ferryman.OpStart:
			r.starts++
		case st.Op == ferryman.OpStop && st.Rule == ferryman.RuleRepair:
			r.restarted = r.restarted || (inOutage || recent) && o.Done()
		case st.Op == ferryman.OpFollow:
			if inOutage {
				r.follows, r.lastFollow = r.follows+1, o
			}
			if o.Done() {
				r.rewinds, r.clones, r.starts, r.rewindFailed = 0, 0, 0, false
			}
		case st.Op == ferryman.OpRewind && !o.Done():
			r.rewindFailed = len(o.Result.Blockers) == 0
		case st.Op == ferryman.OpRewind:
			r.rewinds, r.starts, r.follows = r.rewinds+1, 0, 0
		case st.Op == ferryman.OpClone && o.Done():
			r.clones, r.starts, r.follows = r.clones+1, 0, 0
			if recent && o.Result.SetAside != "" {
				r.recentClones++
			}
		}
	}
	return r
}

// escalate returns the next operation for a replica: next, or a stronger remedy if that has not
// helped. It also reports why the replica is failing.
func (x *situation) escalate(p *proposal, n upgrade.Node, s ferryman.ServiceStatus, next upgrade.Next) upgrade.Next {
	in := s.Instance
	if n.Primary || x.s.Primary.Epoch == 0 || s.Slot != x.s.Primary.Slot || in.Streaming && !in.Diverged {
		return next
	}
	r := x.remediesTried(n, s.Slot)
	var stalled time.Duration
	if !n.View.DownSince.IsZero() {
		stalled = x.since(later(later(n.View.DownSince, n.View.Moved), x.s.Primary.Since))
	}
	restart := upgrade.Next{Op: ferryman.OpStop, Service: s.Slot}
	switch {
	case next.Op == ferryman.OpStart && r.starts >= attempts:
		p.wait("cannot-start", n.ID(), "the replica %s does not stay up%s", n.Name(), colon(diagnosis(s)))
		if in.Diverged && x.mayEscalate(n, s) {
			if replace := x.replaceData(p, n, s, r); !replace.Done && !x.cloneJustFailed(n, s) {
				return replace
			}
		}
	case (next.Op == ferryman.OpRewind || next.Op == ferryman.OpClone) && in.Initialised:
		replace := x.replaceData(p, n, s, r)
		if replace.Done { // only reconnecting makes the engine look again
			return x.fromPrimary(ferryman.OpFollow, s)
		}
		return replace
	case next.Code == "no-answer":
		// A server that has not connected since its start may only be slow to load.
		if stalled >= hungAfter && r.starts == 0 && x.mayRestart(n, s, r) {
			return restart
		}
	case (next.Op == ferryman.OpFollow || next.Done) && stalled >= reconnectAfter &&
		in.Unobservable == "" && x.primaryIsHealthy():
		p.wait("not-streaming", n.ID(), "the replica %s has not streamed for %s%s",
			n.Name(), stalled.Round(time.Second), colon(diagnosis(s)))
		if next.Done && n.Settings.ApplyDelay > 0 {
			break // reconnecting would replay the delayed WAL; its engine asks when that is needed
		}
		if r.follows >= attempts && len(r.lastFollow.Result.Blockers) == 0 && x.mayRestart(n, s, r) {
			return restart
		}
		if next.Done && (r.lastFollow == nil || x.now.Sub(r.lastFollow.Ended) >= backoff(r.follows)) {
			return x.fromPrimary(ferryman.OpFollow, s)
		}
	}
	return next
}

// replaceData returns the rewind or clone for a replica whose engine blames the local data. The
// result is Done if the limits allow neither.
func (x *situation) replaceData(p *proposal, n upgrade.Node, s ferryman.ServiceStatus, r remedies) upgrade.Next {
	if s.Traits.Can(ferryman.OpRewind) && !r.rewindFailed && r.rewinds < maxRewinds && r.clones == 0 {
		return x.fromPrimary(ferryman.OpRewind, s)
	}
	clone := x.fromPrimary(ferryman.OpClone, s)
	clone.Args.Force = (r.clones > 0 || !s.Up()) && x.mayEscalate(n, s)
	var limit string
	switch preserved := len(s.Instance.SetAside); {
	case max(r.clones, r.recentClones) >= maxClones:
		limit = fmt.Sprintf("%d clones have not fixed it", maxClones)
	case clone.Args.Force && preserved >= maxClones:
		limit = fmt.Sprintf("it already has %d preserved data directories (`ferryman set-aside`)", preserved)
	default:
		return clone
	}
	p.wait("repair-exhausted", n.ID(), "the replica %s is not cloned again because %s%s; fix the cause, then run `ferryman reinit %[1]s`",
		n.Name(), limit, colon(diagnosis(s)))
	return upgrade.Next{Done: true}
}

// cloneJustFailed reports whether a clone has failed since the last start. Starts alternate with
// such clones, in case an operator has repaired the data.
func (x *situation) cloneJustFailed(n upgrade.Node, s ferryman.ServiceStatus) bool {
	clone := x.lastClosed(n.ID(), s.Slot, ferryman.OpClone, 0)
	return clone != nil && !clone.Outcome.Done() && x.lastClosed(n.ID(), s.Slot, ferryman.OpStart, clone.ID) == nil
}

// dataReplaced reports whether the last step on a service was a successful rewind or clone.
func (x *situation) dataReplaced(n upgrade.Node, s ferryman.ServiceStatus) bool {
	for _, st := range slices.Backward(x.s.Ledger) {
		if st.Node == n.ID() && st.Service == s.Slot {
			return (st.Op == ferryman.OpClone || st.Op == ferryman.OpRewind) && st.Outcome.Done()
		}
	}
	return false
}

// fromPrimary returns an operation whose source is the primary.
func (x *situation) fromPrimary(op ferryman.Op, s ferryman.ServiceStatus) upgrade.Next {
	t := s.Selected
	return upgrade.Next{Op: op, Service: s.Slot, Args: ferryman.Args{
		Engine: x.engine, Version: t.Version, RestartGeneration: t.RestartGeneration, Parameters: t.Parameters,
		From: x.primaryService().Address, Epoch: x.s.Primary.Epoch,
	}}
}

// primaryIsHealthy reports whether the primary is seen to be writable and is not being replaced.
func (x *situation) primaryIsHealthy() bool {
	in := x.primaryService().Instance
	return x.v.Nodes[x.s.Primary.Node].Reachable && x.changing() == "" &&
		in.Running && in.Writable && in.Unobservable == "" && in.Refuses == ""
}

// mayEscalate reports whether a replica may be restarted or cloned by force. Older agents know no
// forced clone, and report a server that refuses their login as hung.
func (x *situation) mayEscalate(n upgrade.Node, s ferryman.ServiceStatus) bool {
	return x.s.Format >= ferryman.FormatControls && x.primaryIsHealthy() &&
		n.Member.Want == ferryman.WantActive && s.Unit.Other == "" && s.Unit.Missing == "" &&
		s.Instance.Unobservable == "" && s.Instance.Refuses == "" && len(s.Instance.Blockers) == 0
}

func (x *situation) mayRestart(n upgrade.Node, s ferryman.ServiceStatus, r remedies) bool {
	// Without room in the budget the stop would only displace the reconnects.
	return !r.restarted && !r.busy && s.Instance.Adoption == nil && x.mayEscalate(n, s) &&
		upgrade.Room(x.s, x.taken(), n.ID()).Open()
}

// diagnosis returns the most specific known reason why a service is failing.
func diagnosis(s ferryman.ServiceStatus) string {
	return cmp.Or(s.Instance.LastError, s.Instance.Reason, s.Unit.Result)
}
