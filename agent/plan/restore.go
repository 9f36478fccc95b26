package plan

import (
	"cmp"
	"slices"
	"time"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/operation"
	"ferryman/agent/state/proof"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// A restore makes a copy on one node while the cluster serves, fences the primary, commits an epoch
// for the copy's node and activates the copy. Repair then starts it, restorePrimary promotes it,
// and the other nodes are rewound or re-cloned. Its phase is stored in State.Restore.

type restore struct {
	*model.Restore
	c    *facts.Cluster
	node upgrade.Node // zero before the restore is placed, and if the node has left
}

func newRestore(c *facts.Cluster) restore {
	r := restore{Restore: c.State.Restore, c: c}
	r.node, _ = c.Node(r.Node)
	return r
}

// runRestore advances the restore in progress.
func runRestore(c *facts.Cluster, p *proposal) {
	if !c.State.Restore.Open() {
		beginPendingBootstrap(c, p)
		return
	}
	r := newRestore(c)
	if why := r.whyNodeIsGivenUp(); why != "" {
		p.transition(model.Transition{Kind: model.TransitionAbortRestore, Node: r.Node, Reason: why})
		return
	}
	if restoreCommits(c) {
		p.transition(model.Transition{Kind: model.TransitionCommitRestore, Node: r.Node})
		return
	}
	r.stopFollowers(p)
	switch {
	case r.In(model.RestorePreparing):
		r.prepare(p)
	case r.In(model.RestoreCopying):
		r.copy(p)
	case r.In(model.RestoreReady):
		if w := r.whyNotFenced(); w != nil {
			p.add(w)
		} else {
			p.transition(model.Transition{Kind: model.TransitionFenceRestore, Node: c.State.Primary.Node})
		}
	case r.In(model.RestoreFencing):
		r.fence(p)
	case !r.node.View.Reachable:
		r.reportLostNode(p)
	case r.In(model.RestoreActivating):
		r.activate(p)
	case r.In(model.RestoreStarting):
		r.awaitPromotion(p)
	}
}

// bootstrapRetry is the delay before a new cluster with roles tries backups.bootstrap again.
const bootstrapRetry = time.Minute

// beginPendingBootstrap restores into a new cluster with roles once all its services run. A failed
// restore ends before it is retried, so that a rollout can remove the cause.
func beginPendingBootstrap(c *facts.Cluster, p *proposal) {
	_, installed := c.State.Complete[model.PartDatabase]
	switch last := c.State.Restore; {
	case !c.State.AwaitsBootstrap():
	case last != nil && c.Now.Sub(last.Since) < bootstrapRetry:
		p.wait("restore", "", "backups.bootstrap has failed and will be retried in %s; no backups are taken "+
			"until it succeeds or is removed: %s",
			(bootstrapRetry - c.Now.Sub(last.Since)).Round(time.Second), model.Brief(last.Reason))
	case !installed || c.State.Rollout.Open() || c.State.Stale():
		p.wait("restore", "", "backups.bootstrap will restore a backup once the rollout has finished")
	default:
		p.transition(model.Transition{Kind: model.TransitionBeginBootstrap})
	}
}

// whyNodeIsGivenUp returns why the restore must abandon its node, or "". After the commit, only a
// bootstrap from backups may abandon its node, because that cluster has no other data to lose.
func (r restore) whyNodeIsGivenUp() string {
	c := r.c
	neverWritten := r.In(model.RestoreStarting) && c.SinglePrimary && c.State.Primary.Epoch == 0
	switch {
	case neverWritten && c.IsOverdue(r.node):
		return r.node.Name() + " is unreachable"
	case neverWritten && r.hasLostData():
		return r.node.Name() + " has lost the restored data"
	case r.Node == "" || r.Committed() && (!r.Bootstrap || c.State.Initialised):
		return ""
	case r.node.ID() == "" || r.node.Member.Want == model.WantLeaving:
		return c.Name(r.Node) + " is leaving the cluster"
	case !r.node.Settings.Promotable():
		return r.node.Name() + " may not be promoted (its nodeSettings have neverPromote or applyDelay)"
	case r.IsOverwriting(r.Node) && r.node.Primary:
		return r.node.Name() + " has become the primary"
	case c.IsOverdue(r.node), r.In(model.RestoreFencing) && c.UnreachableFor(r.node) >= facts.ReportGrace:
		return r.node.Name() + " is unreachable"
	case r.In(model.RestoreFencing) && r.node.Member.Want != model.WantActive:
		return r.node.Name() + " is in maintenance"
	}
	return ""
}

// hasLostData reports whether the restored server was started and is empty. A report from before
// the start may show the empty server that the copy has replaced.
func (r restore) hasLostData() bool {
	start := r.c.Steps.LastSuccess(r.Node, r.Slot, model.OpStart)
	return start != nil && start.ID >= r.FirstStep && runsWithoutDatabase(r.node)
}

// restoreCommits reports whether a restore is about to be committed, which ends any failover.
func restoreCommits(c *facts.Cluster) bool {
	if r := c.State.Restore; !r.In(model.RestoreReady) && !r.In(model.RestoreFencing) {
		return false
	}
	r := newRestore(c)
	return r.whyNodeIsGivenUp() == "" && r.whyNotReady() == nil && (c.State.Primary.Epoch == 0 || proof.FencedForRestore(c.State))
}

// whyNotReady returns why the copy cannot take over now, or nil.
func (r restore) whyNotReady() *model.Wait {
	c := r.c
	// Do not wait for a node update that needs a primary: only the restore may be able to supply
	// one.
	stuck := c.Rollout(model.PartDatabase).Status == model.PartHalted ||
		c.State.IsSuperseded(c.State.Primary.Node) || proof.FencedForRestore(c.State)
	switch {
	case !r.node.View.Reachable || r.node.Member.Want != model.WantActive:
		return wait("restore", r.Node, "the restore is waiting for %s, which holds the restored data: %s", r.node.Name(), r.node.Down).
			With(remedy.BringBack(r.node.Name()), r.cancellation())
	case r.In(model.RestoreFencing):
		return nil
	case c.State.Frozen != nil:
		return wait("restore", "", "the backup has been restored to a separate copy, which will replace "+
			"the cluster's data once the cluster is no longer frozen").With(remedy.Run(model.RequestUnfreeze))
	case c.AnyUpdating(model.PartDatabase) && !stuck, c.Updates()[r.Node].Part == model.PartAgents:
		return wait("restore", "", "the backup has been restored to a separate copy, which will replace "+
			"the cluster's data once the rollout has finished updating the current node")
	}
	return nil
}

// cancellation returns how to cancel the uncommitted restore.
func (r restore) cancellation() model.Remedy {
	if r.Bootstrap {
		return remedy.Publish("backups.bootstrap", "publish a desired state without backups.bootstrap")
	}
	return remedy.Run(model.RequestCancelRestore)
}

// repetition returns the remedy of restoring the same target again, on node if that is not empty.
func (r restore) repetition(node string) model.Remedy {
	return remedy.Send(model.Request{Kind: model.RequestRestore, Node: node, Restore: r.Target, Second: r.Second}).To("start over")
}

// prepare has the primary archive its WAL, and then chooses the node that makes the copy. Archiving
// is tried once: the copy fails if the archive does not reach the target.
func (r restore) prepare(p *proposal) {
	c, primary, traits := r.c, r.c.State.Primary, backupTraits(r.c)
	archives := traits != nil && traits.PointInTime && primary.Epoch > 0 && r.Target.Backup == "" &&
		(r.Second || c.State.WritesBackups())
	last := c.Steps.Attempts(primary.Node, "", model.OpBackupPrepare, r.FirstStep).Last()
	all, workers := backupWorkers(c), r.workers()
	i := slices.IndexFunc(all, func(w backupWorker) bool { return w.Primary })
	// The primary may have failed, and that may be the reason for the restore.
	patient := c.Elapsed(r.Since) < facts.ReportGrace+facts.Backoff(r.Failures)
	switch delay := facts.Backoff(r.Failures) - c.Now.Sub(r.Since); {
	case r.Failures > 0 && delay > 0:
		p.wait("restore", r.Failed, "the restore has failed %s and will be retried in %s: %s",
			facts.Count(r.Failures, "time"), delay.Round(time.Second), model.Brief(r.Reason))
	case archives && last == nil && i >= 0 && facts.PrimaryHealthy(c) && !c.State.IsSuperseded(primary.Node):
		st := backupStep(c, model.OpBackupPrepare, all[i], model.BackupArgs{Restore: r.ID, Second: r.Second})
		st.Deadline = minuteDeadline
		p.step(st)
	case archives && (last == nil && patient || last != nil && last.Open()):
		p.wait("restore", primary.Node, "the restore is waiting for %s to archive its latest changes", c.PrimaryName())
	case len(workers) == 0:
		p.add(wait("restore", r.Pinned, "the restore is waiting for a reachable node that can restore backups and "+
			"may become the primary").
			With(remedy.Manual(model.ActionBringBack, "", "start one"), remedy.AddNode("add one"), r.cancellation()))
	default:
		if at, w := r.place(workers); w != nil {
			r.awaitRoom(p, w.With(remedy.Other("free disk space"), r.cancellation()))
		} else {
			p.transition(model.Transition{Kind: model.TransitionPlaceRestore, Node: at.ID(), Slot: at.Service.Slot, InPlace: at.inPlace})
		}
	}
}

// workers returns the services that could make the copy, best first. Their databases need not run.
func (r restore) workers() []backupWorker {
	workers := slices.DeleteFunc(backupWorkers(r.c), func(w backupWorker) bool {
		goal := targetOf(r.c, w.Node, w.Service)
		installed := upgrade.Selects(w.Service, goal.Target) && !r.c.IsClaimed(w.ID(), operation.Database) && (!r.Bootstrap || w.Service.Up())
		return !installed || !w.Settings.Promotable() || r.Pinned != "" && w.ID() != r.Pinned ||
			r.Pinned == "" && r.c.IsReportedLost(w.ID())
	})
	// The chosen node becomes the primary, so order the replicas by failover priority.
	slices.SortStableFunc(workers, func(a, b backupWorker) int {
		if a.Primary || b.Primary {
			return 0
		}
		return cmp.Compare(b.Settings.FailoverPriority, a.Settings.FailoverPriority)
	})
	return workers
}

// step returns a step of the restore on its node.
func (r restore) step(op model.Op) model.Step {
	w := backupWorker{Node: r.node}
	w.Service.Slot = r.Slot
	st := backupStep(r.c, op, w, model.BackupArgs{
		Restore: r.ID, Target: r.Target, Bootstrap: r.Bootstrap, Second: r.Second,
	})
	st.Args.From = ""
	return st
}

// copy proposes the step that restores the backup into a copy. Its outcome ends the phase.
func (r restore) copy(p *proposal) {
	if r.IsOverwriting(r.Node) && !r.c.Steps.IsRunning(model.OpRestoreCopy) && !r.isVacated() {
		r.vacate(p)
		return
	}
	p.wait("restore", r.Node, "%s is restoring a copy of the database (recovery target: %s)", r.node.Name(), r.Target)
	if !r.c.Steps.IsRunning(model.OpRestoreCopy) {
		st := r.step(model.OpRestoreCopy)
		if st.Attempt = r.Failures + 1; r.IsOverwriting(r.Node) {
			st.Args.From, st.Args.Backup.Consent = r.c.PrimaryService().Address, r.Consent
			st.Args.Backup.InPlace = true
		}
		p.step(st)
	}
}

// whyNotFenced returns why the primary's writes may not be stopped yet, or nil. Admission checks
// that the replicas could clone the copy.
func (r restore) whyNotFenced() *model.Wait {
	c := r.c
	switch w := r.whyNotReady(); {
	case w != nil:
		return w
	case facts.RoleChange(c) != "":
		return wait("restore", "", "the restored backup will replace the cluster's data once the %s has "+
			"finished", facts.RoleChange(c))
	case !c.PrimaryReachable():
		return wait("restore", c.State.Primary.Node, "the restored backup cannot replace the cluster's data yet: the primary "+
			"%s is unreachable and may still accept writes",
			c.PrimaryName()).With(remedy.BringBack(c.PrimaryName()), remedy.ReplacePrimary(c.PrimaryName(), ""))
	case !r.node.View.CaughtUp:
		return wait("restore", r.Node, "the restored backup will replace the cluster's data once the agent "+
			"on %s has caught up with the Raft log", r.node.Name())
	}
	return nil
}

// fence asks the primary to stop its writes, and kills it if that fails.
func (r restore) fence(p *proposal) {
	c, primary, svc := r.c, r.c.State.Primary, r.c.PrimaryService()
	attempts := c.Steps.Attempts(primary.Node, primary.Slot, model.OpFence, r.FirstStep)
	p.add(wait("restore", primary.Node, "the restore is fencing the primary %s", c.PrimaryName()).
		With(replaceLostPrimary(c)))
	switch last := attempts.Last(); {
	case c.State.Failover != nil, !c.PrimaryReachable(), attempts.AnyDone(), last != nil && last.Open():
	case len(attempts) >= facts.MaxAttempts:
		p.transition(model.Transition{Kind: model.TransitionEndRestore,
			Reason: "the primary " + c.PrimaryName() + " could not be fenced: " + attempts.LastReason()})
	default:
		st := onPrimary(c, model.OpFence)
		st.Attempt, st.Deadline, st.Args.Kill = len(attempts)+1, c.Policy.WriteBudget, last != nil || !svc.LastKnown().Running
		if svc.Traits.FenceStops {
			st.Deadline = max(st.Deadline, c.Policy.SwitchoverTimeout)
		}
		p.step(st)
	}
}

// followersToStop returns the nodes that replicate from the restoring node, which was the primary,
// and whose stop has not ended. Redis replicas would resynchronize as soon as the restored server
// accepts writes, before their old data are preserved. Each gets one attempt, because writes wait.
func (r restore) followersToStop() (followers []upgrade.Node) {
	c, primary := r.c, r.c.State.Primary
	for _, n := range c.Serving {
		if !c.State.AwaitsReclone(n.ID()) || !n.View.Reachable {
			continue
		}
		in := c.ServiceOn(n).LastKnown()
		pending := (in.Running || c.MayOnlyBeSlow(n)) && in.Following != "" && in.Following == c.PrimaryService().Address
		if last := c.Steps.Attempts(n.ID(), primary.Slot, model.OpStop, 0).Last(); last != nil &&
			last.Rule == model.RuleRestore && last.Args.Epoch == primary.Epoch {
			pending = last.Open()
		}
		if pending {
			followers = append(followers, n)
		}
	}
	return followers
}

func (r restore) stopFollowers(p *proposal) {
	primary := r.c.State.Primary
	for _, n := range r.followersToStop() {
		p.wait("restore", n.ID(), "the restore is stopping the replica on %s, so that its old data can be preserved",
			n.Name())
		p.step(model.Step{Op: model.OpStop, Node: n.ID(), Service: primary.Slot, Attempt: 1,
			Args: model.Args{Epoch: primary.Epoch}, Deadline: r.c.Policy.SwitchoverTimeout})
	}
}

var abandonLoad = remedy.Run(model.RequestUnmanage).To("give the restore up")

// activate retries until the copy has replaced the node's data.
func (r restore) activate(p *proposal) {
	st := r.step(model.OpRestoreActivate)
	st.Service = r.Slot
	p.attempt(r.c, st, r.FirstStep)
	switch {
	case len(r.c.Steps.Attempts(r.Node, r.Slot, st.Op, r.FirstStep)) <= facts.MaxAttempts:
	case r.c.HasRoles():
		p.add(wait("restore", r.Node, "%s keeps failing to load the backup", r.node.Name()).With(abandonLoad))
	case r.c.State.Primary.Epoch > 0:
		p.add(wait("restore", r.Node, "%s cannot replace its data with the restored backup", r.node.Name()).
			With(remedy.FixCause(r.node.Name()), r.repetition(model.AnyNode)))
	}
}

func (r restore) reportLostNode(p *proposal) {
	advice := remedy.BringBack(r.c.Name(r.Node)).Or(r.repetition("").If("that node is permanently lost"))
	if r.c.HasRoles() {
		advice = abandonLoad
	} else if r.Bootstrap {
		advice = remedy.BringBack(r.c.Name(r.Node)).Or(remedy.Wait("wait for another node to take over after cluster.dead_after"))
	}
	p.add(wait("restore", r.Node, "the restore can no longer be cancelled and is waiting for %s, which is unreachable",
		r.c.Name(r.Node)).With(advice))
}

// awaitPromotion ends a restore whose promotion succeeded without reporting its outcome.
func (r restore) awaitPromotion(p *proposal) {
	c, in := r.c, r.c.PrimaryService().LastKnown()
	switch {
	case in.Running && in.Writable && in.Epoch == c.State.Primary.Epoch && !c.Steps.IsBecomingWritable(r.Node):
		p.transition(model.Transition{Kind: model.TransitionEndRestore, Node: r.Node})
	case r.hasLostData():
		p.add(wait("restore", r.Node, "%s has lost the restored data", r.node.Name()).With(r.repetition("")))
	case facts.RestoredDatabaseIsStuck(c) && c.State.Primary.Epoch > 0:
		p.add(wait("restore", r.Node, "the restored database on %s is not starting", r.node.Name()).
			With(remedy.Repair(r.node.Name(), "fix the cause in its server log"), publishWorking, r.repetition("")))
	default:
		p.wait("restore", r.Node, "the restored database on %s is starting", r.node.Name())
	}
}

// restoreHoldsServices reports whether repair and the primary's rule must leave the databases
// alone, because a restore is about to replace their data.
func restoreHoldsServices(c *facts.Cluster) bool {
	r := c.State.Restore
	if r.In(model.RestoreStarting) {
		return len(newRestore(c).followersToStop()) > 0
	}
	return c.SinglePrimary && (r.In(model.RestoreActivating) || r.In(model.RestoreFencing) && c.State.Failover == nil)
}

// discardLeftovers removes the copies of abandoned restores and verifications.
func discardLeftovers(c *facts.Cluster, p *proposal, b *model.BackupSet) {
	if len(b.Leftovers) == 0 {
		return
	}
	for _, w := range backupWorkers(c) {
		if slices.Contains(b.Leftovers, w.ID()) && backupStepOn(c, w.ID()) == nil {
			p.attempt(c, backupStep(c, model.OpRestoreDiscard, w, model.BackupArgs{Second: b.Second}), 0)
		}
	}
}
