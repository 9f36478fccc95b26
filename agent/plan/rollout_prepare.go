package plan

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/upgrade"
)

// Before a part touches any node, its release is staged on all of them and every engine runs a
// preflight.

// preparation is something that must happen first: a step to run, or a condition to wait for.
type preparation struct {
	step ferryman.Step
	wait *ferryman.Wait
}

// pendingPreparations returns what must happen before a part may stop another service.
func pendingPreparations(c *facts.Cluster, r facts.Rollout) (pending []preparation) {
	if r.Status == ferryman.PartReverting { // each node update stages its own release
		for _, n := range r.Nodes() {
			pending = append(pending, preflights(c, r, n, time.Time{})...)
		}
		return pending
	}
	if hold, held := c.State.RolloutHold(); held {
		w := wait("paused", "", "the rollout is %s; run `ferryman rollout resume` to continue", hold)
		return []preparation{{wait: w}}
	}
	for _, n := range r.Nodes() {
		switch {
		case n.Member.Want != ferryman.WantActive, !n.View.Reachable && !c.AwaitsFirstReport(n):
			// Its update stages the release when it is back.
		case c.Updates()[n.ID()].Part == r.Part:
		case c.AwaitsFirstReport(n):
			w := wait("unreachable", n.ID(), "the rollout is waiting for %s: %s", n.Name(), n.Down)
			pending = append(pending, preparation{wait: w})
		case r.Part == ferryman.PartDatabase && c.HasRoles():
			pending = append(pending, preparationsByRole(c, r, n)...)
		default:
			pending = append(pending, preparationsOn(c, r, n)...)
		}
	}
	return pending
}

func preparationsOn(c *facts.Cluster, r facts.Rollout, n upgrade.Node) (pending []preparation) {
	args := targetArgs(c, r.To.Target)
	args.Keep = c.Policy.KeepVersions
	if r.Part == ferryman.PartAgents {
		args.Engine = ferryman.AgentEngine
	}
	if release := r.To.Release; release.Digest() != "" {
		args.Release = &release
		if stage := (ferryman.Step{Op: ferryman.OpStage, Node: n.ID(), Args: args}); needsStaging(c, r, n, stage) {
			return []preparation{{step: stage}}
		}
	}
	if r.Part == ferryman.PartAgents || n.At(r.Part, r.To.Target) {
		return nil
	}
	for _, svc := range n.View.Status.Services {
		if why := whyCannotRestart(c, svc, r.To.Release); why != "" {
			// This is not the release's fault, so it never fails the rollout.
			return []preparation{{wait: notReady(c, n.ID(), r.To.Target, why)}}
		}
	}
	return preflights(c, r, n, time.Time{})
}

// preflights returns the preflights that the running services of n have not passed since the given
// time. Only an objection holds up a rollback, not a failure to answer. With roles a rollback asks
// nothing, because the engine judges a change against the configuration that is being undone.
func preflights(c *facts.Cluster, r facts.Rollout, n upgrade.Node, since time.Time) (pending []preparation) {
	if r.Part == ferryman.PartAgents || !n.View.Reachable {
		return nil
	}
	for _, svc := range n.View.Status.Services {
		goal := r.Goal().For(svc.Tier)
		st := ferryman.Step{Op: ferryman.OpPreflight, Node: n.ID(), Service: svc.Slot, Args: targetArgs(c, goal.Target)}
		last := c.Steps.AttemptsOf(st, r.FirstStep).Last()
		needed, passed := !upgrade.Selects(svc, goal.Target), hasPassed(last)
		if r.Status == ferryman.PartReverting {
			st.Deadline, needed = shortDeadline, !c.HasRoles() && !upgrade.Runs(svc, goal.Target)
			// Beside PrimaryFirst, blockers concern the lack of a canary, which a rollback never
			// has.
			passed = passed || steplog.Failed(last) || last != nil && !last.Open() && last.Outcome.Result.PrimaryFirst
		}
		if r.Status == ferryman.PartReverting && n.Primary && !maps.Equal(svc.Launched.Parameters, goal.Target.Parameters) {
			st.Args.Version = svc.Launched.Version // it may get the parameters ahead of the version
		} else if goal.Release.Digest() != "" {
			st.Args.Release = &goal.Release
		}
		if restarts, _ := c.CrashLoop(n.ID(), svc); restarts >= facts.MaxAttempts && steplog.Failed(last) {
			continue // it keeps crashing before it answers, and the release may be the cure
		}
		recloned := c.UnreadableBy(goal.Target.Version, n.ID(), svc.Slot) != ""
		// Converted data need the check even while their server is down, if the engine can answer
		// then.
		converted := c.Steps.OneWayWriter(n.ID(), svc.Slot) != "" && !steplog.Failed(last)
		answers := (svc.Instance.Running || converted) && svc.Traits.Can(st.Op)
		if needed && answers && !recloned && (!passed || last.Outcome.Ended.Before(since)) {
			pending = append(pending, preparation{step: st})
		}
	}
	return pending
}

// needsStaging reports whether stage must run on n. Each rollout that installs a package stages it
// again, because the package manager's verdict on it may have changed.
func needsStaging(c *facts.Cluster, r facts.Rollout, n upgrade.Node, stage ferryman.Step) bool {
	if !isStaged(n, r.To.Release) {
		return true
	}
	last := c.Steps.AttemptsOf(stage, r.FirstStep).Last()
	return r.To.Release.Package != nil && upgrade.Installs(n, r.To.Target) && (last == nil || !last.Outcome.Done())
}

func isStaged(n upgrade.Node, release ferryman.Release) bool {
	return slices.Contains(n.View.Status.Staged, release.Digest())
}

func hasPassed(preflight *ferryman.Step) bool {
	return preflight != nil && preflight.Outcome.Done() && len(preflight.Outcome.Result.Blockers) == 0
}

// whyCannotRestart returns why a service would not come up again after its update stopped it, or
// "". A change of parameters may need a restart too. A package may provide a missing systemd unit.
func whyCannotRestart(c *facts.Cluster, svc ferryman.ServiceStatus, release ferryman.Release) string {
	switch {
	case svc.Unit.Missing != "" && (svc.Unit.Active || svc.Instance.Running || release.Package == nil):
		return svc.Unit.Missing
	case svc.Unit.Other != "", svc.Unit.Active && c.State.Primary.Lease != nil:
		return svc.Unit.Unfit
	}
	return ""
}

func notReady(c *facts.Cluster, node ferryman.NodeID, target ferryman.Target, why string) *ferryman.Wait {
	if c.HasRoles() && target.Version == c.State.Complete[ferryman.PartDatabase].Target.Version {
		target.Version = "" // only the configuration changes
	}
	return wait("preflight", node, "%s is not ready for %s: %s", c.Name(node), describe(target), why)
}

func prepare(c *facts.Cluster, p *proposal, r facts.Rollout, pending []preparation) {
	for _, next := range pending {
		if next.wait != nil {
			p.add(next.wait)
		} else {
			attemptPreparation(c, p, r, next.step)
		}
	}
}

// attemptPreparation runs a stage or preflight. Repeated failures of a stage fail the part.
// Blockers are rechecked until progressDeadline, and so is an instance that could not be queried,
// because the release may be what fixes it.
func attemptPreparation(c *facts.Cluster, p *proposal, r facts.Rollout, st ferryman.Step) {
	attempts := c.Steps.AttemptsOf(st, r.FirstStep)
	if since := attempts.BlockedSince(); !since.IsZero() {
		last := attempts.LastClosed().Outcome
		w := notReady(c, st.Node, r.Goal().Target, last.Result.Blockers[0])
		if r.Status == ferryman.PartReverting {
			w.Reason = fmt.Sprintf("%s cannot be rolled back: %s; fix that, or publish a new generation of the "+
				"desired state to end the rollback", c.Name(st.Node), last.Result.Blockers[0])
		}
		p.add(w)
		if r.StalledSince(since) {
			failPart(c, p, r, fmt.Sprintf("preflight on %s: %s", c.Name(st.Node), last.Result.Blockers[0]))
			return
		}
		if last.Done() && c.Now.Sub(last.Ended) < recheckInterval(c.Now.Sub(since)) {
			return
		}
	}
	failures := slices.DeleteFunc(slices.Clone(attempts), func(st ferryman.Step) bool {
		return !steplog.Failed(&st) || steplog.WasBlocked(st)
	})
	if len(failures) >= facts.MaxAttempts && (blamesRelease(st.Op) || r.StalledSince(failures[0].Since)) {
		failPart(c, p, r, fmt.Sprintf("operation %s on %s failed: %s", st.Op, c.Name(st.Node), attempts.LastReason()))
		return
	}
	p.attempt(c, st, r.FirstStep)
}

// recheckInterval returns how often a node that has been blocked for a given time is asked again.
// The interval grows, so that the first answer is not trimmed from the step history.
func recheckInterval(blocked time.Duration) time.Duration { return max(10*time.Second, blocked/32) }
