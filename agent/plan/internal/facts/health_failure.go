package facts

import (
	"fmt"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/state/ancestry"
	"ferryman/model"
	"ferryman/upgrade"
)

// promotionGrace is how long a responding server may take to start or be promoted without showing
// progress. A server that does not respond gets StallAfter.
const promotionGrace = 2 * time.Minute

// LeaseExpiry returns a description if the primary has not renewed its lease in time, or "". The
// lease must exist.
func LeaseExpiry(c *Cluster) string {
	primary := c.State.Primary
	// The holder renews at the pace of a shortened lease only after it has learned of the change.
	quiet := min(c.View.Lease.Quiet.Std(), LeaseLengthStableFor(c))
	if c.View.Lease.Epoch != primary.Epoch || quiet < primary.Lease.Length.Std() {
		return ""
	}
	return fmt.Sprintf("the primary's lease (duration %s) was not renewed for %s%s",
		primary.Lease.Length, quiet.Round(time.Millisecond), upgrade.Detail(c.View.Nodes[primary.Node].Error))
}

// PrimaryIsolation returns a description if the primary accepts writes but has heard nothing from
// its replicas for twice leaseTTL, although one is running. It returns "" if a replica's host can
// connect to the primary, as with a wrong password, because a new primary would fare no better.
func PrimaryIsolation(c *Cluster) string {
	primary := c.PrimaryService()
	if in := primary.Current(); !in.Running || !in.Writable || c.State.Accepted == nil {
		return ""
	}
	if len(assess.ForeignSyncNames(model.Report{State: c.State}, primary)) > 0 { // the silence is that of those names
		return ""
	}
	silence := min(assess.ReplicaSilence(model.Report{State: c.State, View: c.View}, primary), c.Elapsed(c.State.Primary.Since))
	if silence < 2*c.LeaseTTL().Std() {
		return ""
	}
	trying, cause := false, ""
	for _, n := range c.Nodes {
		if n.Primary || !n.View.Reachable {
			continue
		}
		if probe, ok := c.ServiceOn(n).ProbeOf(primary.Address); ok {
			if cause = probe.Error; cause == "" {
				return ""
			}
		}
		in, live := c.LiveInstance(n)
		trying = trying || live && in.Initialised && !in.Diverged && (in.Streaming || n.Settings.ApplyDelay == 0)
	}
	if !trying {
		return ""
	}
	return fmt.Sprintf("no replica has reached the database on the primary %s for %s%s",
		c.PrimaryName(), silence.Round(time.Second), upgrade.Detail(cause))
}

// PrimaryFailure returns how the database has failed on the primary n, which still holds its lease.
// It returns "" if the database is working or should be given more time.
func PrimaryFailure(c *Cluster, n upgrade.Node) string {
	svc, lease := c.PrimaryService(), c.State.Primary.Lease.Length.Std()
	in, downtime := svc.LastKnown(), PrimaryUnhealthyFor(c)
	switch {
	case in.Writable && in.Refuses != "" && len(c.Steps.AbortedFences(c.Now.Add(-downtime))) >= 2:
		return "the primary is rejecting writes, and switchovers keep failing: " + in.Refuses
	case MayBeServing(in), primaryIsComingUp(c, n, model.OpPromote):
		return ""
	case IsMakingProgress(c, n) && !in.Writable && (IsLoading(in) || !in.Running):
		if name := completeReplica(c); name != "" && downtime >= lease {
			return fmt.Sprintf("the primary %s and has been unavailable for %s, while replica %s has "+
				"all of the primary's data",
				in.Work, downtime.Round(time.Second), name)
		}
		return ""
	case in.Running && !in.Initialised:
		return "the primary restarted without its data" + upgrade.Detail(in.Reason)
	case in.Running && in.Writable: // a hung server is not Running, and keeps its last Writable
		return ""
	}
	if regression := primaryRegression(c, n, in); in.Running && regression != "" && !PrimaryFollowsStray(c) {
		return regression
	}
	// If an update broke the primary, try its rollback first. Only failures since FirstStep count,
	// and a rollback resets FirstStep.
	failed, update := c.Steps.FailedPromotions(), c.Updates()[n.ID()]
	count := Tally(failed, func(st model.Step) bool { return st.ID >= update.FirstStep })
	if count >= 2*MaxAttempts || count >= MaxAttempts && (update.Part == "" || c.Rollout(update.Part).Status != model.PartOpen) {
		return "the primary cannot be made writable: " + failed.LastReason()
	}
	switch {
	case updateMayRestorePrimary(c, n):
		return ""
	case in.DiskFailed && downtime >= 2*lease: // no restart is worth waiting for
	case HasExited(svc) && c.Steps.LastAttemptFailed(n.ID(), svc.Slot, model.OpStart):
		return "the primary's database exited and could not be restarted" + upgrade.Detail(svc.Unit.Result)
	case HasExited(svc) && primaryKeepsCrashing(c, n, svc):
		return "the primary's database keeps crashing" + upgrade.Detail(svc.Unit.Result)
	case IsMakingProgress(c, n), primaryIsComingUp(c, n, model.OpStart), primaryStalledFor(c, n) < 2*lease:
		return ""
	}
	return fmt.Sprintf("the primary has not accepted writes for %s%s",
		downtime.Round(time.Millisecond), upgrade.Detail(in.Reason))
}

// updateMayRestorePrimary reports whether an open database update of the primary n, which may have
// stopped it on purpose, can still bring it back. An update that keeps failing is rolled back or
// halted, so the primary is given up only once the rollback cannot start it either.
func updateMayRestorePrimary(c *Cluster, n upgrade.Node) bool {
	update, svc := c.Updates()[n.ID()], c.PrimaryService()
	if update.Part != model.PartDatabase {
		return false
	}
	switch status := c.Rollout(update.Part).Status; {
	case svc.LastKnown().Running || status == model.PartOpen:
		return true
	case status == model.PartHalted:
		return false
	}
	// A rollback resets FirstStep, so only its own attempts count.
	exhausted := func(service string, op model.Op) bool {
		attempts := c.Steps.Attempts(n.ID(), service, op, update.FirstStep)
		last := attempts.Last()
		if last == nil || last.Open() {
			return len(attempts) > MaxAttempts
		}
		// A start that succeeded and is needed again was followed by a crash.
		return len(attempts) >= MaxAttempts && (op == model.OpStart || !last.Outcome.Done())
	}
	return !exhausted("", model.OpStage) && !exhausted(svc.Slot, model.OpSwitch) &&
		!exhausted(svc.Slot, model.OpStart)
}

// primaryRegression returns a description if a replica is ahead of the restarted primary, which has
// therefore lost acknowledged writes in a crash. Otherwise it returns "".
func primaryRegression(c *Cluster, n upgrade.Node, in model.Instance) string {
	history := c.State.Primary.History
	own := ancestry.Estimate(in)
	for _, other := range c.Serving {
		svc, ok := other.View.Status.Service(c.State.Primary.Slot)
		if !ok || other.ID() == n.ID() || history == "" || svc.LastKnown().History != history {
			continue
		}
		if !c.Copies.ComparePlaces(own, svc.LastKnown().Place()).Contains() && MayReplace(c, svc.LastKnown(), in) {
			return fmt.Sprintf("the primary restarted with data only up to %s, while replica %s has data up to %s",
				own, other.Name(), svc.LastKnown().Place())
		}
	}
	return ""
}

// completeReplica returns the name of a promotable replica that has everything the primary was seen
// to write, or "". With such a replica, nothing is gained by waiting for the primary.
func completeReplica(c *Cluster) string {
	written := c.View.Written
	for _, n := range c.Nodes {
		in, live := c.LiveInstance(n)
		complete := written.Epoch == c.State.Primary.Epoch && c.Copies.ComparePlaces(in.Place(), written.Place()).Contains()
		eligible := n.Member.Want == model.WantActive && in.Refuses == "" && n.Settings.Promotable()
		if live && !n.Primary && complete && eligible {
			return n.Name()
		}
	}
	return ""
}

// primaryKeepsCrashing reports whether the primary exited soon after recent restarts, or repair is
// delaying its next start for that reason.
func primaryKeepsCrashing(c *Cluster, n upgrade.Node, svc model.ServiceStatus) bool {
	restarts := c.Steps.CrashRestarts(n.ID(), svc)
	if last := restarts.Last(); last != nil && last.Outcome.Ended.Before(c.State.Primary.Since) {
		return false // it has been chosen as the best candidate since then
	}
	if _, delay := CrashLoop(c, n.ID(), svc); delay > 0 {
		return true
	}
	recent := Tally(restarts, func(st model.Step) bool {
		return st.Rule == model.RuleRepair && c.Now.Sub(st.Outcome.Ended) < time.Minute
	})
	return recent >= 2 && !wasShutDown(c, n.ID(), svc)
}

// primaryIsComingUp reports whether op, a start or promotion, is running on the primary and is not
// yet overdue.
func primaryIsComingUp(c *Cluster, n upgrade.Node, op model.Op) bool {
	grace := StallAfter
	if c.PrimaryService().LastKnown().Running {
		grace = promotionGrace
	}
	return c.Steps.AnyOpen(func(st *model.Step) bool {
		return st.Op == op && st.Node == n.ID() && st.Service == c.State.Primary.Slot &&
			c.Elapsed(Later(st.Since, n.View.Moved)) < grace
	})
}

// primaryStalledFor returns how long the primary has neither been writable nor made progress. Only
// the first restart of an outage is progress.
func primaryStalledFor(c *Cluster, n upgrade.Node) time.Duration {
	since := c.Now.Add(-PrimaryUnhealthyFor(c))
	if w := c.View.Written; w.Epoch == c.State.Primary.Epoch {
		since = Later(since, w.At) // an unhealthy primary may still have accepted writes
	}
	for _, st := range c.Steps.Starts(n.ID(), c.State.Primary.Slot) {
		if st.Outcome.Done() && st.Outcome.Ended.After(since) {
			since = st.Outcome.Ended
			break
		}
	}
	return c.Now.Sub(Later(since, n.View.Moved))
}
