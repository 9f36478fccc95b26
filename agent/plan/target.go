package plan

import (
	"slices"

	"ferryman/agent/plan/internal/candidates"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// Every service has one target. A node update holds the target that a rollout has assigned; all
// other services get theirs from targetOf. nextOperation brings both kinds there.

// targetOf returns the version and parameters of a service that has no node update. That is
// normally what it has selected, so a restart never spreads an unproven release. A desired state
// must have been accepted.
func targetOf(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) model.Goal {
	r := c.Rollout(model.PartDatabase)
	complete, anyComplete := c.State.Complete[model.PartDatabase]
	// An empty server may take a new target, since its current one may be why the bootstrap fails.
	awaitsBackup := c.SinglePrimary && !c.State.Initialised && !svc.LastKnown().Initialised &&
		c.State.Restore.In(model.RestorePreparing) && !c.Steps.IsRunning(model.OpRestoreCopy)
	switch {
	case movesWithTier(c, n, svc):
		return r.Goal()
	case c.HasDrifted(svc):
		return complete
	case anyComplete && needsSourceVersion(c, n, svc):
		source := sourceGoal(c, complete, svc.Tier)
		// Package repositories drop old versions, and the rollout would wait for this node.
		if r.Status == model.PartOpen && !svc.LastKnown().Initialised && r.To.Major() == source.Major() &&
			failedToInstall(c, n, svc, source) {
			return r.To
		}
		return source
	case anyComplete || svc.Up() && !awaitsBackup:
		return model.Goal{Target: svc.Selected}
	case c.State.Topology != nil && c.State.Topology.Adopted:
		return adoptedGoal(c)
	case c.State.Rollout.Open() && !r.Status.Done():
		return r.To // even if a newer desired state is waiting for this rollout
	}
	return c.State.Desired(model.PartDatabase)
}

// failedToInstall reports whether staging or selecting goal for svc keeps failing. One failure is
// no reason to spread an unproven release.
func failedToInstall(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus, goal model.Goal) bool {
	attempts := slices.Concat(c.Steps.Attempts(n.ID(), "", model.OpStage, 0), c.Steps.Attempts(n.ID(), svc.Slot, model.OpSwitch, 0))
	attempts = slices.DeleteFunc(attempts, func(st model.Step) bool { return st.Args.Version != goal.Target.For(svc.Tier).Version })
	last := attempts.LastClosed()
	return steplog.Failed(last) && last.Attempt >= facts.MaxAttempts
}

// movesWithTier reports whether a stopped service is switched to the rollout's target without a
// node update. The services of a tier that is entirely down can only start together, so those that
// keep failing are switched along with the one being updated. A rollback switches every stopped
// service.
func movesWithTier(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) bool {
	r := c.Rollout(model.PartDatabase)
	if len(c.Tiers) < 2 || svc.Up() || !c.State.Rollout.Open() {
		return false
	}
	placed, _ := c.PlacedAt(n.ID(), svc.Slot)
	oneWay := c.State.NoReturn(r.PartProgress) && (!c.HasRoles() || placed.Traits.NoDowngrade)
	if r.Status != model.PartOpen || oneWay && !r.Continue {
		return r.Status == model.PartReverting
	}
	updating, serving := false, false
	for o, peer := range facts.Services(c.Nodes) {
		updating = updating || peer.Tier == svc.Tier && c.IsUpdatingService(o.ID(), peer.Slot)
		serving = serving || peer.Tier == svc.Tier && peer.Current().Healthy
	}
	return updating && !serving && (!c.HasRoles() || facts.DatabaseDown(c)) && keepsFailing(c, n, svc)
}

// keepsFailing reports whether a stopped service keeps crashing or failed its last start.
func keepsFailing(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) bool {
	restarts, _ := facts.CrashLoop(c, n.ID(), svc)
	return restarts > 1 || steplog.Failed(c.Steps.LastClosed(n.ID(), svc.Slot, model.OpStart, 0))
}

// needsSourceVersion reports whether a service must run the version of the one that supplies its
// data: it has never run, or it has stopped replicating from a primary whose data it cannot read.
func needsSourceVersion(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) bool {
	in := svc.LastKnown()
	if !n.Primary && facts.UnreadableBy(c, svc.Selected.Version, c.State.Primary.Node, svc.Slot) != "" {
		return !in.Streaming && facts.PrimaryHealthy(c) && (!svc.Up() || !in.Initialised || in.Diverged || c.IsFailing(n.ID()))
	}
	// A rollout can assign the empty target: the host's programs without parameters.
	assigned := c.State.Rollout.Open() && slices.ContainsFunc(c.Rollout(model.PartDatabase).Finished, func(done model.FinishedUpdate) bool {
		return done.Node == n.ID() && done.Service == svc.Slot
	})
	installed := svc.Selected.Version != "" || c.HasRoles() && (assigned || !svc.Selected.Equal(model.Target{}))
	// A node that was prepared before the cluster had a primary may have any version.
	return !svc.Up() && (!installed || c.SinglePrimary && !in.Initialised && svc.Launched.Equal(model.Target{}))
}

// sourceGoal returns the goal that has the primary's version. Without a primary it returns complete
// or, if no service runs that version any more, the goal of a version that still runs.
func sourceGoal(c *facts.Cluster, complete model.Goal, tier string) model.Goal {
	version := c.PrimaryService().Selected.Version
	for _, svc := range facts.Services(c.Serving) {
		better := version == "" || svc.Tier == tier || svc.Selected.Version == complete.Target.Version
		if !c.SinglePrimary && !c.HasRoles() && svc.Up() && better && version != complete.Target.Version {
			version = svc.Selected.Version
		}
	}
	goals := []model.Goal{complete, c.Rollout(model.PartDatabase).To}
	for i := range slices.Backward(c.State.Past) {
		goals = append(goals, c.State.Past[i].Part(model.PartDatabase).To)
	}
	return goals[max(0, slices.IndexFunc(goals, func(g model.Goal) bool {
		// The primary of a major upgrade may not have selected the cluster's version yet.
		return version != "" && g.Target.Version == version && (c.State.Major == nil || g.Major() == complete.Major())
	}))]
}

// withVersion returns goal with a version that is already installed.
func withVersion(goal model.Goal, version string) model.Goal {
	goal.Target.Version, goal.Release = version, model.Release{}
	return goal
}

// serviceFacts returns the input from which package upgrade chooses the next operation that brings
// n to goal. Steps with an ID below since are ignored. The primary restarts in place if a
// switchover would lose something, or if its stop is running.
func serviceFacts(c *facts.Cluster, n upgrade.Node, goal model.Goal, since uint64) upgrade.Facts {
	primary := c.PrimaryService()
	stopped := func(svc model.ServiceStatus) bool { return candidates.IsStoppedForSwitchover(c, n, svc) }
	stops := func(st *model.Step) bool { return st.Node == n.ID() && disruption.IsStop(st) }
	return upgrade.Facts{
		Goal:           goal,
		Engine:         c.Engine,
		Primary:        c.State.Primary,
		PrimaryService: primary,
		PrimaryAnswers: c.PrimaryReachable(),
		CanSwitchOver:  candidates.CanSwitchOver(c, n, goal.Target) && !upgrade.RestartsInPlace(c.Policy, primary) && !c.Steps.AnyOpen(stops),
		GivesWay:       slices.ContainsFunc(n.View.Status.Services, stopped),
		FailingOver:    c.State.Failover != nil,
		LastCopy:       c.State.Topology != nil && !facts.CheckClone(c, n.ID(), n.Slot).Open(),
		Ended: func(service string, op model.Op) *model.Step {
			// A failed rewind may stop the process, so it still counts after the next start.
			if op == model.OpRewind {
				last := c.Steps.LastClosed(n.ID(), service, op, 0)
				if last != nil && last.Args.Epoch == c.State.Primary.Epoch {
					return last
				}
			}
			return c.Steps.LastClosed(n.ID(), service, op, since)
		},
	}
}

// nextOperation corrects next, which package upgrade has chosen from a service's status, with facts
// that the status lacks. Only a working primary reports what a switchover would lose. Data that the
// target cannot read are preserved and replaced before the start; only an engine that cannot clone
// a stopped database is started on them.
func nextOperation(c *facts.Cluster, n upgrade.Node, next upgrade.Next) upgrade.Next {
	newer := facts.UnreadableBy(c, next.Args.Version, n.ID(), next.Service)
	switch {
	case next.Switchover && facts.RoleChange(c) == "" && !facts.PrimaryHealthy(c) && c.PrimaryService().LastKnown().Refuses == "" &&
		c.Policy.PrimaryUpdate != model.PrimaryUpdateSwitchover:
		consent := remedy.Set("rollout.primaryUpdate", "switchover", "set rollout.primaryUpdate: switchover")
		return upgrade.Next{Code: "blocked", Wait: "the primary " + n.Name() + " is not accepting writes or cannot " +
			"be queried, so a switchover might lose data that only it has",
			Remedy: remedy.Repair(n.Name(), "repair it").Or(consent.To("accept that"))}
	case newer == "" || n.Primary:
		return next
	case !facts.PrimaryHealthy(c):
		return upgrade.Next{Code: "no-primary", Wait: n.Name() + " has data of version " + newer +
			", and will be re-cloned once the primary accepts writes"}
	case next.Op != model.OpStart:
		return next
	}
	last := c.Steps.LastClosed(n.ID(), next.Service, model.OpClone, c.Steps.StartID(n.ID(), next.Service))
	if last != nil && last.Attempt >= facts.MaxAttempts && c.Steps.CloneFailedSinceStart(n.ID(), next.Service) {
		// Before starting it, run a preflight: some engines can tell that the start would fail.
		svc, _ := n.View.Status.Service(next.Service)
		check := c.Steps.LastClosed(n.ID(), next.Service, model.OpPreflight, last.ID)
		if check == nil && svc.Traits.Can(model.OpPreflight) {
			next.Op = model.OpPreflight
		}
		if check == nil || len(check.Outcome.Result.Blockers) == 0 {
			return next
		}
	}
	next.Op, next.Args.Force = model.OpClone, true
	next.Args.From, next.Args.Epoch = c.PrimaryService().Address, c.State.Primary.Epoch
	return next
}

func whyPrimaryIsNewer(c *facts.Cluster, old, newer string) string {
	return "version " + old + " cannot read the data that version " + newer + " has written on the primary " +
		c.PrimaryName()
}
