package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// The limits of replica repair; see docs/decisions/0015-repair.md.
const (
	reconnectAfter = 30 * time.Second // without a stream or any progress
	hungAfter      = 5 * time.Minute  // without a response or any progress
	maxRewinds     = 2
)

// failingReplica is a replica that is not streaming from the primary.
type failingReplica struct {
	c     *facts.Cluster
	n     upgrade.Node
	svc   model.ServiceStatus
	tried steplog.Remedies
}

// escalate returns the next operation for a service: next, or a stronger remedy if it is a replica
// that next has not helped. It also returns waits that say why the replica is failing.
func escalate(
	c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus, next upgrade.Next,
) (upgrade.Next, []*model.Wait) {
	in := svc.LastKnown()
	if n.Primary || c.State.Primary.Epoch == 0 || svc.Slot != c.State.Primary.Slot || in.Streaming && !in.Diverged {
		return next, nil
	}
	r := failingReplica{c, n, svc, c.Steps.Remedies(n.ID(), svc.Slot, n.View.DownSince, c.Now.Add(-disruption.RepairWindow))}
	switch {
	case next.Op == model.OpStart && r.tried.Starts >= facts.MaxAttempts:
		var reclone model.Remedy
		if facts.PrimaryHealthy(c) { // it is refused otherwise
			reclone = reinit(c, n.ID(), "")
		}
		waits := []*model.Wait{wait("cannot-start", n.ID(), "the replica %s fails to start or keeps crashing%s", n.Name(), r.diagnosis()).
			With(remedy.FixCause(n.Name()), reclone, publishWorking)}
		if !in.Diverged || !r.mayForce() {
			return next, waits
		}
		replace, exhausted := r.replaceData()
		// Starts alternate with failing clones, in case an operator has repaired the data.
		if exhausted != nil || c.Steps.CloneFailedSinceStart(n.ID(), svc.Slot) {
			return next, append(waits, exhausted)
		}
		return replace, waits
	case (next.Op == model.OpRewind || next.Op == model.OpClone) && in.Initialised:
		replace, exhausted := r.replaceData()
		if exhausted != nil { // only reconnecting makes the engine look again
			return r.fromPrimary(model.OpFollow), []*model.Wait{exhausted}
		}
		return replace, nil
	case next.Code == "no-answer":
		// A server that has not connected since its start may only be slow to load.
		if min(r.stalledFor(), c.Elapsed(n.View.TimedOut)) >= hungAfter && r.tried.Starts == 0 && r.mayRestart() {
			return r.restart(), nil
		}
	case (next.Op == model.OpFollow || next.Done) && r.stalledFor() >= reconnectAfter &&
		in.Unobservable == "" && facts.PrimaryHealthy(c):
		return r.reconnect(next), []*model.Wait{wait("not-streaming", n.ID(),
			"the replica %s has not been replicating for %s%s",
			n.Name(), r.stalledFor().Round(time.Second), r.diagnosis())}
	}
	return next, nil
}

// stalledFor returns how long the replica has been down without progress under this primary.
func (r failingReplica) stalledFor() time.Duration {
	view := r.n.View
	if view.DownSince.IsZero() {
		return 0
	}
	return r.c.Elapsed(facts.Later(view.DownSince, view.Moved, r.c.State.Primary.Since))
}

// reconnect returns the remedy for a running replica that does not stream: reconnecting it, or
// restarting it if that has not helped.
func (r failingReplica) reconnect(next upgrade.Next) upgrade.Next {
	last := r.tried.LastFollow
	switch {
	case next.Done && r.n.Settings.ApplyDelay > 0:
		// Reconnecting a delayed replica would replay its WAL early, so wait until its engine asks.
	case r.tried.Follows >= facts.MaxAttempts && len(last.Result.Blockers) == 0 && r.mayRestart():
		return r.restart()
	case next.Done && (last == nil || r.c.Now.Sub(last.Ended) >= facts.Backoff(r.tried.Follows)):
		return r.fromPrimary(model.OpFollow)
	}
	return next
}

// replaceData returns the rewind or clone for a replica whose engine blames the local data, or a
// wait if the limits allow neither.
func (r failingReplica) replaceData() (next upgrade.Next, exhausted *model.Wait) {
	tried := r.tried
	if r.svc.Traits.Can(model.OpRewind) && !tried.RewindFailed && tried.Rewinds < maxRewinds && tried.Clones == 0 {
		return r.fromPrimary(model.OpRewind), nil
	}
	clone := r.fromPrimary(model.OpClone)
	// The last clone may have helped, and the server may have diverged again. It must then not need
	// an operator only because of directories that were preserved long ago.
	preserved := r.svc.LastKnown().PreservedCopies()
	clone.Args.Force = (tried.Clones > 0 && preserved < disruption.MaxClones || !r.svc.Up()) && r.mayForce()
	var limit string
	fix := remedy.FixCause(r.n.Name())
	switch {
	case max(tried.Clones, tried.RecentClones) >= disruption.MaxClones:
		limit = fmt.Sprintf("re-cloning the replica %d times has not fixed it", disruption.MaxClones)
	case preserved >= disruption.MaxClones && (clone.Args.Force || r.lacksSpaceToPreserve()):
		limit = fmt.Sprintf("it already has %d old data directories preserved from earlier clones", preserved)
		fix = removePreserved(r.n.Name())
	default:
		return clone, nil
	}
	return next, wait("repair-exhausted", r.n.ID(), "the replica %s will not be cloned again because %s%s", r.n.Name(), limit, r.diagnosis()).
		With(fix.Then(reinit(r.c, r.n.ID(), "")))
}

// lacksSpaceToPreserve reports whether another directory like the largest preserved one would leave
// the disk short of space. Clones that work are not limited otherwise.
func (r failingReplica) lacksSpaceToPreserve() bool {
	return r.svc.Disk != nil && slices.ContainsFunc(r.svc.LastKnown().SetAside, func(a model.Aside) bool {
		return model.Disk{Free: r.svc.Disk.Free - a.Bytes, Size: r.svc.Disk.Size}.Short()
	})
}

func (r failingReplica) restart() upgrade.Next {
	return upgrade.Next{Op: model.OpStop, Service: r.svc.Slot}
}

func (r failingReplica) fromPrimary(op model.Op) upgrade.Next {
	args := targetArgs(r.c, r.svc.Selected)
	args.From, args.Epoch = r.c.PrimaryService().Address, r.c.State.Primary.Epoch
	return upgrade.Next{Op: op, Service: r.svc.Slot, Args: args}
}

// mayForce reports whether the replica may be restarted or cloned by force.
func (r failingReplica) mayForce() bool {
	unit, in := r.svc.Unit, r.svc.LastKnown()
	return facts.PrimaryHealthy(r.c) &&
		r.n.Member.Want == model.WantActive && unit.Other == "" && unit.Missing == "" &&
		in.Unobservable == "" && in.Refuses == "" && len(in.Blockers) == 0
}

func (r failingReplica) mayRestart() bool {
	// If the disruption budget forbids the stop, proposing it would only displace the reconnects.
	return !r.tried.Restarted && !r.tried.Busy && r.svc.LastKnown().Adoption == nil && r.mayForce() &&
		disruption.Preview(r.c, disruption.Action{Kind: disruption.Claim, Node: r.n.ID()}).Open()
}

// diagnosis returns the most specific known reason why the replica is failing, as a suffix.
func (r failingReplica) diagnosis() string {
	return upgrade.Detail(cmp.Or(r.svc.LastKnown().LastError, r.svc.LastKnown().Reason, r.svc.Unit.Result))
}
