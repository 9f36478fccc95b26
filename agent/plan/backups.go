package plan

import (
	"cmp"
	"slices"
	"time"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/internal/operation"
	"ferryman/upgrade"
)

// Backups, verification and expiry are due according to State.Backups, so the schedule does not
// depend on any node or leader. Their steps have a lane of their own, for which no other rule
// waits.

const (
	// prepareEvery is how often the repository is checked and its catalog read.
	prepareEvery = time.Hour
	// firstBackupRetry is the delay after one failure. Each further failure quadruples it.
	firstBackupRetry = 2 * time.Second
)

// backupTasks names the operations for operators, and limits the delay between their attempts
// according to their cost.
var backupTasks = map[ferryman.Op]struct {
	name     string
	maxRetry time.Duration
}{
	ferryman.OpBackupPrepare: {"the check of the backup repository", time.Minute},
	ferryman.OpBackupCreate:  {"the backup", 30 * time.Minute},
	ferryman.OpBackupExpire:  {"the removal of old backups", time.Hour},
	ferryman.OpBackupVerify:  {"the verification of the newest backup", 6 * time.Hour},
}

// backupSchedule has the facts that all recurring operations need.
type backupSchedule struct {
	*ferryman.BackupState
	c      *facts.Cluster
	policy *ferryman.BackupPolicy
	traits *ferryman.BackupTraits
}

// runBackups proposes the recurring operation that is most urgently due. The next pass considers
// the others.
func runBackups(c *facts.Cluster, p *proposal) {
	if c.State.Backups == nil {
		return
	}
	if !c.State.WantsDemotion() { // which needs the primary's backup lane
		discardLeftovers(c, p)
	}
	s := backupSchedule{c.State.Backups, c, c.State.BackupPolicy(), c.BackupTraits()}
	switch {
	case !c.State.WritesBackups() || c.State.AwaitsBootstrap() || !s.hasDatabase():
		return
	case s.traits == nil:
		p.wait("backup-unsupported", "", "no backups are taken, because engine %s does not support them in this "+
			"configuration; remove the backups block from the desired state, or see "+
			"the manual's page on backups", c.Engine)
		return
	case s.Archiving && c.PrimaryService().Launched.Parameters[ferryman.ParameterArchive] == "":
		p.wait("backup", "", "backups will begin once the rollout that turns on WAL archiving has reached the primary")
		return
	case s.prepareIsDue():
		s.prepare(p)
	}
	// Backups of incomplete data would pass their verification, and the good ones would expire.
	if c.State.PartlyRestored || s.Prepare.Step == 0 || s.Prepare.Error != "" || s.PreparedEpoch != c.State.Primary.Epoch ||
		len(p.steps) > 0 || c.Steps.IsRunning(ferryman.OpBackupExpire) {
		return
	}
	// An expiry runs alone, because it could remove files that a backup or verification is reading.
	busy := c.Steps.IsRunning(ferryman.OpBackupCreate) || c.Steps.IsRunning(ferryman.OpBackupVerify)
	if args, due := s.expiry(); due && !busy {
		s.attempt(p, ferryman.OpBackupExpire, args, s.healthyWorkers())
	}
	if len(p.steps) == 0 && s.verifyIsDue() {
		s.attempt(p, ferryman.OpBackupVerify, ferryman.BackupArgs{}, s.healthyWorkers())
	}
	if len(p.steps) == 0 && s.backupIsDue() {
		s.create(p)
	}
}

// hasDatabase reports whether there is a database to back up that no role change is affecting.
func (s backupSchedule) hasDatabase() bool {
	if s.c.SinglePrimary {
		return s.c.PrimaryHealthy() && !s.c.Steps.IsBecomingWritable(s.c.State.Primary.Node)
	}
	_, installed := s.c.State.Complete[ferryman.PartDatabase]
	return installed && s.c.State.Primary.Epoch == 0 && slices.ContainsFunc(s.c.Serving, facts.AllRunning)
}

func isRequested(a ferryman.BackupAttempts) bool { return a.Requested > a.Step }

// isScheduled reports whether a scheduled time has passed since last, or there is no last time.
func (s backupSchedule) isScheduled(last time.Time, every ferryman.Period) bool {
	return last.IsZero() || !s.c.Now.Before(s.policy.NextAfter(last, every))
}

func (s backupSchedule) prepareIsDue() bool {
	return isRequested(s.Prepare) || s.Prepare.Error != "" || s.PreparedEpoch != s.c.State.Primary.Epoch ||
		s.c.Now.Sub(s.Prepare.Began) >= prepareEvery || demotionAwaitsRepository(s.c)
}

// prepare runs on the primary, if there is one.
func (s backupSchedule) prepare(p *proposal) {
	c := s.c
	workers := slices.DeleteFunc(s.healthyWorkers(), func(w facts.BackupWorker) bool { return c.SinglePrimary && !w.Primary })
	// A new primary must archive what its predecessor left, and has better things to do than to
	// finish the work that it was given as a replica.
	switch st := c.BackupStepOn(c.State.Primary.Node); {
	case st != nil && st.Args.Epoch != c.State.Primary.Epoch:
		p.close(c, st, ferryman.StatusCancelled, "the node has become the primary")
	case st != nil && st.Op != ferryman.OpBackupPrepare && c.State.WantsDemotion():
		p.close(c, st, ferryman.StatusCancelled, "the cluster is being demoted to a standby")
	default:
		s.attempt(p, ferryman.OpBackupPrepare, ferryman.BackupArgs{}, workers)
	}
}

func (s backupSchedule) backupIsDue() bool {
	// If a backup does not close the gap, the next one waits for the next check of the repository.
	gap := s.Catalog.Gap != "" && s.Prepare.Step > s.Create.Step || s.Catalog.Newest() == nil
	archive := s.c.View.Archive(s.c.State)
	dropped := archive != nil && archive.Error == "" && archive.Dropped.After(s.Create.Began) &&
		archive.Dropped.Before(s.c.Now)
	return gap || dropped || isRequested(s.Create) || s.fullIsDue() ||
		s.isScheduled(s.Create.Began, s.policy.Every) || upgradeNeedsBackup(s.c)
}

func (s backupSchedule) fullIsDue() bool {
	return s.FullFrom > 0 || s.isScheduled(s.Full, s.policy.FullEvery)
}

func (s backupSchedule) create(p *proposal) {
	if s.traits.NotDuringUpgrade && s.c.RunsMixedVersions() {
		p.wait("backup", "", "a backup is due, and will be taken once all database nodes run the same version again")
		return
	}
	workers := slices.DeleteFunc(s.healthyWorkers(), func(w facts.BackupWorker) bool {
		return s.c.SinglePrimary && !w.Primary && (s.traits.PrimaryOnly || w.Settings.ApplyDelay > 0)
	})
	// The damage may be in the data of the node that took the backup.
	if len(workers) > 1 && s.Create.Failures < 3 && slices.ContainsFunc(s.Damaged, func(id string) bool { return s.Catalog.Index(id) >= 0 }) {
		workers = slices.DeleteFunc(workers, func(w facts.BackupWorker) bool { return w.ID() == s.DamagedOn })
	}
	s.attempt(p, ferryman.OpBackupCreate, ferryman.BackupArgs{Full: s.fullIsDue() || !s.traits.Incremental}, workers)
}

// verifyIsDue lets a backup that is due at the same time go first, so that it is the one verified.
func (s backupSchedule) verifyIsDue() bool {
	due := s.Since
	switch {
	case s.Catalog.Newest() == nil:
		return false
	case isRequested(s.Verify) && s.Verify.Failures == 0:
		return true
	case s.FullFrom > 0: // the newest backup is damaged, or predates a restore
		return false
	case isRequested(s.Verify):
		return true
	case s.policy.VerifyEvery == ferryman.Never:
		return false
	case s.Verified != nil && s.Verify.Error == "":
		due = s.policy.NextAfter(s.Verify.Began, s.policy.VerifyEvery)
	}
	return !s.c.Now.Before(due) && (!s.Create.Began.Before(due) || s.Create.Error != "" || !s.backupIsDue())
}

// expiry returns the arguments of an expiry, and whether it would remove anything.
func (s backupSchedule) expiry() (args ferryman.BackupArgs, due bool) {
	keep, ok := s.c.State.BackupToKeep()
	if !ok || s.Catalog.Newest() == nil || s.c.State.Frozen != nil ||
		s.Expire.Step > max(s.Create.Step, s.Verify.Step, s.Prepare.Step) {
		return args, false
	}
	args = ferryman.BackupArgs{Cutoff: s.c.Now.Add(-s.policy.Retention.Std()), Keep: keep}
	unlisted := s.Catalog.Omitted > 0 && s.Expire.Step < s.Create.Step
	return args, unlisted || s.Expire.Error != "" || s.Catalog.Expired(args.Cutoff, cmp.Or(keep, s.Catalog.Newest().ID)) > 0
}

// healthyWorkers returns the workers whose databases are healthy and are about to stay so.
func (s backupSchedule) healthyWorkers() []facts.BackupWorker {
	return slices.DeleteFunc(s.c.BackupWorkers(), func(w facts.BackupWorker) bool {
		_, requested := s.c.State.NodeRequests[w.ID()]
		return w.Down != "" || requested
	})
}

// attempt proposes op on one of workers, unless it is running or backing off.
func (s backupSchedule) attempt(p *proposal, op ferryman.Op, args ferryman.BackupArgs, workers []facts.BackupWorker) {
	c, earlier, task := s.c, s.Attempts(op), backupTasks[op]
	backoff := min(task.maxRetry, firstBackupRetry<<min(2*max(0, earlier.Failures-1), 20))
	idle := slices.DeleteFunc(slices.Clone(workers), func(w facts.BackupWorker) bool { return c.BackupStepOn(w.ID()) != nil })
	switch delay := backoff - c.Now.Sub(earlier.Failed); {
	case c.Steps.IsRunning(op):
	case earlier.Failures > 0 && delay > 0:
		p.wait("backup", earlier.Node, "%s has failed %s and will be retried in %s",
			task.name, facts.Count(earlier.Failures, "time"), delay.Round(time.Second))
	case len(workers) == 0:
		p.wait("backup", "", "%s is due and is waiting for a healthy node; repair one that `ferryman nodes` "+
			"shows as unhealthy", task.name)
	case len(idle) > 0:
		st := backupStep(c, op, chooseWorker(idle, earlier.Failures, earlier.Node), args)
		st.Attempt = earlier.Failures + 1
		p.step(st)
	}
}

// chooseWorker returns the best worker that did not fail last. Every third attempt goes to the
// worst, usually the primary, in case the fault lies with all replicas.
func chooseWorker(workers []facts.BackupWorker, failures int, failed ferryman.NodeID) facts.BackupWorker {
	if last := workers[len(workers)-1]; failures%3 == 2 && last.ID() != failed {
		return last
	}
	other := slices.IndexFunc(workers, func(w facts.BackupWorker) bool { return failures == 0 || w.ID() != failed })
	return workers[max(0, other)]
}

// backupStep returns the first attempt of op on a worker.
func backupStep(c *facts.Cluster, op ferryman.Op, w facts.BackupWorker, args ferryman.BackupArgs) ferryman.Step {
	args.Service, args.Repository = w.Service.Slot, c.State.Backups.Repository
	st := ferryman.Step{
		Op: op, Node: w.ID(), Attempt: 1, Deadline: c.Policy.StepDeadline,
		Args: ferryman.Args{Epoch: c.State.Primary.Epoch, Backup: &args},
	}
	if c.SinglePrimary && !w.Primary {
		st.Args.From = c.PrimaryService().Address
	}
	return st
}

// superviseBackupStep closes a backup or restore step that its node cannot finish. The node itself
// ends a step that makes no progress, so a running step has no deadline here.
func superviseBackupStep(c *facts.Cluster, p *proposal, st *ferryman.Step) {
	n, member := c.Node(st.Node)
	status := n.View.Status
	finished := slices.ContainsFunc(status.Outcomes, func(o ferryman.Outcome) bool { return o.Step == st.ID })
	switch {
	case !member:
		p.close(c, st, ferryman.StatusCancelled, "the node has left the cluster")
	case st.Op.InBackupLane() && (c.IsUpdating(st.Node) || n.Member.Want != ferryman.WantActive):
		p.close(c, st, ferryman.StatusCancelled, "the node is being updated or stopped")
	case c.IsOverdue(n):
		p.close(c, st, ferryman.StatusFailed, "the node has been unreachable for "+c.UnreachableFor(n).Round(time.Second).String())
	case !n.View.Reachable:
		p.wait("unreachable", st.Node, "operation %s is waiting for %s, which has been unreachable for %s; "+
			"it fails unless the node returns within cluster.dead_after",
			st.Op, n.Name(), c.UnreachableFor(n).Round(time.Second))
	case !finished && !slices.Contains(status.Running, st.ID) && c.Elapsed(st.Since) >= st.Deadline.Std():
		p.close(c, st, ferryman.StatusTimedOut, "the backup operation has passed its deadline and is no "+
			"longer running on the node")
	}
}

// upgradeNeedsBackup reports whether a rollout of another database version is ready to begin but
// for the backup that backups.maxAgeBeforeUpgrade requires.
func upgradeNeedsBackup(c *facts.Cluster) bool {
	b := c.State.Backups
	if !c.State.WritesBackups() || !c.State.Rollout.Open() {
		return false
	}
	r, maxAge := c.Rollout(ferryman.PartDatabase), c.State.BackupPolicy().MaxAgeBeforeUpgrade.Std()
	begun := len(r.Carried) > 0 || c.AnyUpdating(r.Part)
	// If this rollout is also the one that turns archiving on, no backup is possible before it.
	impossible := b.Archiving && r.From.Target.Parameters[ferryman.ParameterArchive] == ""
	if maxAge == 0 || r.Status != ferryman.PartOpen || r.First || r.To.Target.Version == r.From.Target.Version ||
		begun || impossible || !c.Rollout(ferryman.PartAgents).Status.Done() ||
		!upgrade.Gates(c.State, r.Part, r.PartProgress, r.Nodes(), c.Now).Open() {
		return false
	}
	newest := b.Catalog.Newest()
	return newest == nil || c.Now.Sub(facts.Later(newest.Ended, b.Create.Began)) > maxAge
}

// whyBackupsHoldRollout returns why backups or a restore keep a node update from beginning, or nil.
func whyBackupsHoldRollout(c *facts.Cluster, r facts.Rollout) *ferryman.Wait {
	switch traits := c.BackupTraits(); {
	case c.State.Restore.Open() && !c.RestoredDatabaseIsStuck():
		return wait("restore", "", "the rollout is waiting: %s", operation.ExplainRestore(&c.State))
	case c.State.Backups == nil || r.Part != ferryman.PartDatabase:
	case upgradeNeedsBackup(c):
		return wait("backup", "", "the upgrade is waiting for a backup that is at most %s old; to upgrade "+
			"without one, remove backups.maxAgeBeforeUpgrade", c.State.BackupPolicy().MaxAgeBeforeUpgrade)
	case traits != nil && traits.NotDuringUpgrade && c.Steps.IsRunning(ferryman.OpBackupCreate):
		return wait("backup", "", "the rollout is waiting for the running backup to finish")
	}
	return nil
}
