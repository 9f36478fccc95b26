package plan

import (
	"fmt"
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// promotionGrace is how long a responding server may take to start or be promoted without showing
// progress. A server that does not respond gets stillFor.
const promotionGrace = 2 * time.Minute

// lost returns why the primary must be replaced, or "". A failover kills the primary, so unless the
// lease has expired it begins only if another node could be promoted.
func (x *situation) lost(p *proposal) string {
	if !x.enforced() || !x.automatic() || len(x.s.Holders()) == 0 {
		return ""
	}
	n, ok := x.node(x.s.Primary.Node)
	if !ok {
		return ""
	}
	length := x.s.Primary.Lease.Length
	// The holder renews at the pace of a shortened lease only after it has learned of the change.
	quiet := min(x.v.Lease.Quiet.Std(), x.steady())
	if x.v.Lease.Epoch == x.s.Primary.Epoch && quiet >= length.Std() {
		return fmt.Sprintf("its lease of %s was not renewed for %s%s",
			length, quiet.Round(time.Millisecond), colon(n.View.Error))
	}
	if sw := x.s.Switchover; !n.View.Reachable || sw != nil && !sw.Committed {
		return ""
	}
	failure := x.primaryFailure(n, length.Std())
	if failure == "" {
		return ""
	}
	if why := x.whyNoCandidate(); why != "" {
		p.wait("no-candidate", n.ID(), "the primary %s has failed (%s%s), and no replica can be promoted safely: %s; "+
			"fix the primary, or accept possible data loss: stop it and run `ferryman failover NODE --primary-is-dead`",
			n.Name(), failure, colon(x.primaryService().Instance.LastError), why)
		return ""
	}
	return failure
}

// mayBeServing reports whether an instance is alive, cannot be queried, and is not known to be
// read-only.
func mayBeServing(in ferryman.Instance) bool {
	return in.Running && in.Unobservable != "" &&
		(in.Writable || in.Role != ferryman.RoleReplica && !in.Fenced)
}

// primaryFailure returns how the database of a primary that still holds its lease has failed, or
// "".
func (x *situation) primaryFailure(n upgrade.Node, lease time.Duration) string {
	svc, down := x.primaryService(), x.unwell(n)
	in := svc.Instance
	switch {
	case mayBeServing(in), x.isComingUp(n, ferryman.OpPromote):
		return ""
	case x.works(n) && !in.Writable && (unready(in) || !in.Running):
		if name := x.spared(); name != "" && down >= lease {
			return fmt.Sprintf("it %s, for %s by now, and %s has all that it had", in.Work, down.Round(time.Second), name)
		}
		return ""
	case in.Running && !in.Initialised:
		return "it came up without its data" + colon(in.Reason)
	case in.Running && in.Writable: // a hung server is not Running, and keeps its last Writable
		return ""
	case in.Running && x.behind(n.ID(), svc) != "":
		return x.behind(n.ID(), svc)
	case x.passages()[n.ID()].Part == ferryman.PartDatabase:
		return "" // the rollout may be what fixes it
	case ended(svc) && x.failedLast(n.ID(), svc.Slot, ferryman.OpStart):
		return "its database ended (" + svc.Unit.Result + ") and could not be started again"
	case ended(svc) && x.endedOften(n.ID(), svc):
		return "its database ended again and again (" + svc.Unit.Result + ")"
	case x.works(n), x.isComingUp(n, ferryman.OpStart), x.stalledFor(n) < 2*lease:
		return ""
	}
	return fmt.Sprintf("it has not accepted writes for %s%s", down.Round(time.Millisecond), colon(in.Reason))
}

// isComingUp reports whether a start or promotion of the primary is running and not yet overdue.
func (x *situation) isComingUp(n upgrade.Node, op ferryman.Op) bool {
	grace := stillFor
	if x.primaryService().Instance.Running {
		grace = promotionGrace
	}
	for i := range x.s.Ledger {
		st := &x.s.Ledger[i]
		if st.Outcome == nil && st.Op == op && st.Node == n.ID() && st.Service == x.s.Primary.Slot {
			return x.since(later(st.Since, n.View.Moved)) < grace
		}
	}
	return false
}

// stalledFor returns how long the primary has neither been writable nor made progress. Only the
// first restart of an outage is progress.
func (x *situation) stalledFor(n upgrade.Node) time.Duration {
	since := x.now.Add(-x.unwell(n))
	for _, st := range x.tried(n.ID(), x.s.Primary.Slot, ferryman.OpStart, 0) {
		if st.Outcome.Done() && st.Outcome.Ended.After(since) {
			since = st.Outcome.Ended
			break
		}
	}
	return x.now.Sub(later(since, n.View.Moved))
}

// whyNoCandidate returns why a failover would not promote another node now, or "". It rehearses
// the failover on a copy of the state, with each node's last status in place of its answer.
func (x *situation) whyNoCandidate() string {
	primary, first := x.s.Primary, x.s.LastStep+1
	f := &ferryman.Failover{From: primary.Node, Slot: primary.Slot, Proof: "assumed", FirstStep: first, Survey: first}
	trial := *x
	trial.s.Failover, trial.s.Ledger = f, slices.Clip(x.s.Ledger)
	for _, n := range x.nodes {
		in, answers := x.says(n)
		svc, _ := n.View.Status.Service(f.Slot)
		answers = answers && (in.Unobservable == "" || svc.Traits.TellsDown) // others need a session
		fromDisk := n.View.Reachable && !svc.Up() && svc.Traits.TellsDown && in.History != ""
		if !answers && !fromDisk || n.Member.Lost || n.Suffrage == "" {
			continue
		}
		result := ferryman.Result{History: in.History, Position: in.Position}
		if !in.Initialised {
			result.Blockers = []string{"it has no data"}
		}
		trial.s.LastStep++
		trial.s.Ledger = append(trial.s.Ledger, ferryman.Step{
			ID: trial.s.LastStep, Op: ferryman.OpPreflight, Node: n.ID(), Service: f.Slot,
			Args:    ferryman.Args{Alone: true},
			Outcome: &ferryman.Outcome{Status: ferryman.StatusDone, Result: result},
		})
	}
	survey := trial.s.Survey()
	best, why := trial.candidate(f, survey)
	if why != "" {
		if _, _, ok := trial.catchUpPair(f, survey); ok {
			return ""
		}
		return why
	}
	n, _ := x.node(best)
	switch _, running := x.says(n); {
	case n.Primary:
		return "no eligible replica is known to have all of its data"
	case !running && x.primaryService().Up():
		return n.Name() + " is the most advanced replica and is not running"
	}
	return trial.lagging(f, survey, best)
}

// failsToPromote reports whether the last attempt to make a node writable failed.
func (x *situation) failsToPromote(id ferryman.NodeID) bool {
	for _, st := range slices.Backward(x.tried(id, x.s.Primary.Slot, ferryman.OpPromote, 0)) {
		if !st.Open() && st.Outcome.Status != ferryman.StatusCancelled {
			return !st.Outcome.Done()
		}
	}
	return false
}
