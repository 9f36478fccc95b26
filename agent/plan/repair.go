package plan

import (
	"cmp"
	"slices"
	"time"

	"ferryman/agent/plan/internal/candidates"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// persistenceRetry is the interval between attempts to make a service persist its writes.
const persistenceRetry = time.Minute

// repairServices brings up every service that should be running, unless a rollout is updating it. A
// new node is treated like a crashed one that needs more steps.
func repairServices(c *facts.Cluster, p *proposal) {
	if restoreHoldsServices(c) {
		return
	}
	if kind := defaultTLSChange(c); kind != "" { // a start or a new database depends on it
		p.transition(model.Transition{Kind: kind})
		return
	}
	for _, n := range c.Nodes {
		// A node outside the Raft group cannot read a step.
		if n.Suffrage == "" || !n.View.Reachable || !n.View.Known || !shouldRun(c, n) || isGivenToRestore(c, n) {
			continue
		}
		for _, declared := range n.Member.Services {
			if c.IsUpdatingService(n.ID(), declared.Slot) && !candidates.IsBeingRestored(c, n) {
				continue
			}
			if svc, ok := n.View.Status.Service(declared.Slot); ok {
				repairService(c, p, c.Unit(n, declared.Slot), svc)
			} else {
				p.wait("no-service", n.ID(), "the agent on %s reports no status for service %s",
					n.Name(), declared.Slot)
			}
		}
	}
}

// shouldRun reports whether repair looks after n's services.
func shouldRun(c *facts.Cluster, n upgrade.Node) bool {
	switch n.Member.Want {
	case model.WantLeaving: // as long as its data may be needed
		if c.HasRoles() {
			return whyPlacedNodeStays(c, n) != ""
		}
		return n.Primary || c.SinglePrimary && facts.HasOnlyDatabase(c, n) || facts.PrimaryLacksDataOf(c, n) ||
			facts.WhyAllCopiesNeeded(c) != "" || facts.WhyLastReplica(c, n) != ""
	case model.WantMaintenance:
		if n.Primary { // an aborted switchover has shut it down
			return candidates.IsBeingRestored(c, n) && n.View.Status.DatabasesStay
		}
		return c.LeaseEnforced() && facts.AllRunning(n) // a former primary becomes a replica before its agent stops
	}
	return n.Member.Want == model.WantActive
}

// repairService proposes the next operation that a service needs.
func repairService(c *facts.Cluster, p *proposal, n upgrade.Node, svc model.ServiceStatus) {
	if c.IsClaimed(n.ID(), operation.Database) || c.IsClaimed(n.ID(), operation.Processes) && !svc.LastKnown().Running {
		return
	}
	var goal model.Goal
	if c.State.Accepted != nil {
		goal = targetOf(c, n, svc)
	}
	if w := whyNotRepairable(c, n, svc, goal); w != nil {
		p.add(w)
		return
	}
	if isUnpersisted(svc, goal.Target) {
		w := whyNotReconfigured(c, n, svc)
		if w == nil { // applying its current parameters again turns persistence on
			p.attempt(c, onService(c, model.OpConfigure, n.ID(), svc.Slot, svc.Launched), 0)
			return
		}
		p.add(w)
	}
	input := serviceFacts(c, n, goal, c.Steps.StartID(n.ID(), svc.Slot))
	if input.LastCopy && svc.LastKnown().Diverged && !svc.Up() {
		gate := facts.CheckClone(c, n.ID(), svc.Slot)
		p.add(gate.Wait(n.ID()))
	}
	next, problems := escalate(c, n, svc, upgrade.Service(n, svc, input))
	for _, w := range problems {
		p.add(w)
	}
	next = nextOperation(c, n, next)
	if st, first := packageBefore(c, n, svc, next, false); st != nil {
		if p.attempt(c, *st, 0); first {
			return
		}
	}
	switch {
	case (next.Done || needsPrimary(next.Op)) && needsRestartForTLS(c, n, svc):
		p.attempt(c, onService(c, model.OpStop, n.ID(), svc.Slot, svc.Selected), 0)
	case next.Done && c.State.Standby != nil:
		followSource(c, p, n, svc)
	case next.Done && svc.Traits.Primaries == 1 && c.State.Primary.Epoch == 0:
		createDatabase(c, p, n, svc)
	case next.Done, next.Op == model.OpUndrain && staysDrained(c, n):
	case next.Switchover:
		switchOverForRepair(c, p, n, goal.Target)
	case next.Wait != "":
		if next.Code == "no-answer" && svc.Launched.Equal(model.Target{}) && !svc.LastKnown().DiskFailed {
			next.Remedy = remedy.OnHost(n.Name(), "setup").To("see why the agent cannot connect").
				If("the database was started before the agent was installed")
		}
		p.add(wait(next.Code, n.ID(), "%s", next.Wait).With(next.Remedy))
	case c.State.Failover != nil && needsPrimary(next.Op):
		p.wait("failover", n.ID(), "%s will resume replication after the failover", n.Name())
	default:
		attemptRepair(c, p, n, svc, goal, next)
	}
}

// switchOverForRepair moves the primary away from n, which does not run target. Unlike a rollout,
// repair cannot halt.
func switchOverForRepair(c *facts.Cluster, p *proposal, n upgrade.Node, target model.Target) {
	if delay := costlyBackoff(c, c.Steps.AbortedFences(time.Time{})); delay > 0 && facts.PrimaryHealthy(c) {
		p.add(wait("backoff", n.ID(), "the primary %s must switch over before it is updated; switchovers keep being "+
			"aborted, so the next is in %s",
			n.Name(), delay).With(retrySwitchover(c)))
		return
	}
	switchAway(c, p, n, target)
}

// whyNotRepairable returns why nothing may be installed or started for a service yet, or nil.
func whyNotRepairable(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus, goal model.Goal) *model.Wait {
	// An initialise step may have created the database without reporting its outcome.
	foreign := svc.Traits.Primaries == 1 && !c.State.Initialised && svc.LastKnown().Initialised &&
		len(c.Steps.Attempts(n.ID(), svc.Slot, model.OpInitialise, 0)) == 0
	switch {
	case foreign && !svc.Up() && (c.State.Standby == nil || svc.LastKnown().Epoch == 0):
		return wait("found-down", n.ID(), "%s has a stopped database that this cluster did not create", n.Name()).
			With(remedy.Repair(n.Name(), "start it the way it was started before (or set database.config_file and restart the agent)").
				Then(remedy.RunFor(model.RequestAdopt, n.Name())))
	case c.State.Accepted == nil:
		return wait("no-document", n.ID(), "%s is waiting for a desired state that says which database to run",
			n.Name())
	case goal.Target.Version != "" && svc.Selected.Version == "" && awaitsPrimaryReport(c):
		return wait("no-primary", n.ID(), "the database will be installed on %s once the primary %s "+
			"has reported its version", n.Name(), c.PrimaryName())
	}
	return nil
}

func awaitsPrimaryReport(c *facts.Cluster) bool {
	n, ok := c.Node(c.State.Primary.Node)
	return ok && c.State.Failover == nil && c.AwaitsFirstReport(n)
}

// isUnpersisted reports whether a managed service that runs target acknowledges writes without
// saving them to disk.
func isUnpersisted(svc model.ServiceStatus, target model.Target) bool {
	in := svc.LastKnown()
	return in.Unsaved != "" && in.Initialised && in.Adoption == nil &&
		upgrade.Selects(svc, target) && svc.Up() && in.Running
}

// whyNotReconfigured returns a wait if a service that is not saving its writes to disk is already
// busy fixing that, or cannot be reconfigured now. Otherwise it returns nil.
func whyNotReconfigured(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) *model.Wait {
	cause, retry := svc.LastKnown().Unsaved, model.Remedy{}
	last := c.Steps.LastClosed(n.ID(), svc.Slot, model.OpConfigure, 0)
	triedRecently := last != nil && c.Now.Sub(last.Outcome.Ended) < persistenceRetry
	failed := c.Steps.FailuresSinceStart(n.ID(), svc.Slot, model.OpConfigure)
	if work := svc.LastKnown().Work; work != nil {
		cause += " (the database " + work.String() + ")"
	} else if delay := costlyBackoff(c, failed); delay > 0 { // Redis forks for each attempt
		cause += "; correcting that keeps failing and will be retried in " + delay.String() + ": " + failed.LastReason()
		retry = fixThen(model.RequestRestartNode, n.Name()).To("retry now")
	} else if svc.Traits.Can(model.OpConfigure) && facts.RoleChange(c) == "" && !triedRecently {
		return nil
	}
	return wait("unsaved", n.ID(), "recent writes on %s may not survive a power failure: %s", n.Name(), cause).With(retry)
}

// attemptRepair proposes the step for next.
func attemptRepair(
	c *facts.Cluster, p *proposal, n upgrade.Node, svc model.ServiceStatus, goal model.Goal, next upgrade.Next,
) {
	st := withRelease(c, model.Step{Op: next.Op, Node: n.ID(), Service: next.Service, Args: next.Args}, goal, svc.Tier)
	var since uint64 // failures before this step were caused by the old data, and cause no backoff
	switch next.Op {
	case model.OpStart:
		if w := cmp.Or(crashBackoff(c, n, svc), whyNotStarted(c, n, svc)); w != nil {
			p.add(w)
			return
		}
		if c.Steps.DataJustReplaced(n.ID(), svc.Slot) {
			since = c.State.LastStep + 1
		}
	case model.OpClone:
		if failed := c.Steps.CostlyCloneFailures(n.ID(), svc.Slot); len(failed) >= disruption.MaxClones {
			p.add(wait("repair-exhausted", n.ID(), "%s will not be cloned again, because %d clones have loaded their source "+
				"and then failed: %s", n.Name(), len(failed), failed.LastReason()).
				With(remedy.FixCause(n.Name()).Then(reinit(c, n.ID(), ""))))
			return
		}
	case model.OpFollow:
		if clone := c.Steps.LastSuccess(n.ID(), svc.Slot, model.OpClone); clone != nil {
			since = clone.ID
		}
	}
	p.attempt(c, st, since)
}

// crashBackoff returns a wait if a service has crashed too often to be started now, or nil.
func crashBackoff(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) *model.Wait {
	restarts, delay := facts.CrashLoop(c, n.ID(), svc)
	if delay == 0 || c.Steps.DataJustReplaced(n.ID(), svc.Slot) {
		return nil
	}
	return wait("flapping", n.ID(),
		"service %s on %s is down after %d start attempts within %s; the next is in %s%s",
		svc.Slot, n.Name(), restarts, facts.CrashWindow, delay.Round(time.Second), upgrade.Detail(facts.WhyDown(c, n.ID(), svc))).
		With(remedy.FixCause(n.Name()), publishWorking)
}

// whyNotStarted returns what a service that is down must wait for, or nil.
func whyNotStarted(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) *model.Wait {
	mayConfirm := func(o upgrade.Node) bool {
		_, live := c.LiveInstance(o)
		return live && !o.Primary && o.ID() != n.ID() && o.Settings.Synchronous()
	}
	own, _ := c.PlacedAt(n.ID(), svc.Slot)
	peer, stopping := c.FirstPlaced(func(o facts.Placed) bool {
		stop := c.Steps.Attempts(o.Node, o.Slot, model.OpStop, 0).Last()
		return own.Traits.Grouped && o.Traits.Grouped && o.Observed && o.MayServe() && stop != nil && stop.Open()
	})
	switch tier, sw := missingTier(c, svc), c.State.Switchover; {
	case stopping: // a starting member of a group exits when another one stops
		return wait("step", n.ID(), "%s will be started once %s has stopped", own.Name(), peer.Name())
	case sw != nil && sw.Committed && sw.From == n.ID() && c.Now.Sub(c.State.Primary.Since) < time.Second &&
		facts.Tally(c.Serving, mayConfirm) >= c.State.Primary.SyncReplicas: // its start would delay the promotion
		return wait("step", n.ID(), "%s will be started once %s accepts writes", n.Name(), c.Name(sw.To))
	case tier != "":
		return wait("tier", n.ID(), "service %s on %s will be started once a service of tier %s is running",
			svc.Slot, n.Name(), tier)
	case !c.SinglePrimary && c.State.Overtaken() && c.State.Rollout.Supersedable():
		return wait("supersede", n.ID(), "service %s on %s will be started once the rollout of desired "+
			"state generation %d has begun",
			svc.Slot, n.Name(), c.State.Accepted.Document.Generation)
	}
	return whyNotConfigured(c, n, svc)
}

// missingTier returns a tier that precedes svc's and has services, none of them running, or "".
func missingTier(c *facts.Cluster, svc model.ServiceStatus) string {
	for _, tier := range c.Tiers[:max(0, slices.Index(c.Tiers, svc.Tier))] {
		exists, running := false, false
		for _, other := range facts.Services(c.Nodes) {
			if other.Tier == tier {
				exists = true
				running = running || other.Up() && other.Current().Running
			}
		}
		if exists && !running {
			return tier
		}
	}
	return ""
}

// needsPrimary reports whether op must wait for the end of a failover. In particular, a replica's
// data must not be replaced with those of a failed primary.
func needsPrimary(op model.Op) bool {
	return op == model.OpFollow || op == model.OpClone || op == model.OpRewind || op == model.OpVerify
}
