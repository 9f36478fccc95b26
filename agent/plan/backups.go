package plan

import (
	"cmp"
	"slices"
	"time"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/model/remedy"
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
var backupTasks = map[model.Op]struct {
	name     string
	maxRetry time.Duration
}{
	model.OpBackupPrepare: {"the check of the backup repository", time.Minute},
	model.OpBackupCreate:  {"the backup", 30 * time.Minute},
	model.OpBackupExpire:  {"the removal of old backups", time.Hour},
	model.OpBackupVerify:  {"the verification of the newest backup", 6 * time.Hour},
}

// backupSchedule has the facts that the recurring operations of one repository need.
type backupSchedule struct {
	*model.BackupSet
	c      *facts.Cluster
	traits *model.BackupTraits
}

// runBackups proposes the recurring operation that is most urgently due. The next pass considers
// the others.
func runBackups(c *facts.Cluster, p *proposal) {
	sets := c.State.BackupSets()
	if len(sets) == 0 {
		return
	}
	if !c.State.WantsDemotion() { // which needs the primary's backup lane
		discardLeftovers(c, p, sets[0])
	}
	sets = slices.DeleteFunc(sets, func(b *model.BackupSet) bool { return !b.Writable })
	traits := backupTraits(c)
	switch {
	case len(sets) == 0 || c.State.AwaitsBootstrap() || !hasDatabaseToBackUp(c):
		return
	case traits == nil:
		p.add(wait("backup-unsupported", "", "no backups are taken, because engine %s does not support them in this "+
			"configuration", c.Engine).
			With(remedy.Publish("backups", "turn backups off in the desired state"), remedy.Other("see the manual's page on backups")))
		return
	case !sets[0].Archiving:
	case c.State.Standby != nil && !slices.ContainsFunc(backupWorkers(c), archivesAsStandby):
		p.wait("backup", "", "backups will begin once the rollout that turns on WAL archiving has reached a node")
		return
	case c.State.Standby == nil && c.PrimaryService().Launched.Parameters[model.ParameterArchive] == "":
		p.wait("backup", "", "backups will begin once the rollout that turns on WAL archiving has reached the primary")
		return
	}
	// A failing check backs off, which frees the lane for the other repository's check.
	for _, b := range sets {
		if s := (backupSchedule{b, c, traits}); s.prepareIsDue() && (len(p.steps) == 0 || b == sets[0]) {
			s.prepare(p)
		}
	}
	// Serve the repository that has waited longest first, so that neither starves the other.
	slices.SortStableFunc(sets, func(a, b *model.BackupSet) int {
		return cmp.Compare(c.Steps.LastBackupWork(a.Second), c.Steps.LastBackupWork(b.Second))
	})
	for _, b := range sets {
		backupSchedule{b, c, traits}.work(p)
	}
}

// work proposes an expiry, verification or backup.
func (s backupSchedule) work(p *proposal) {
	// Backups of incomplete data would pass their verification, and the good ones would expire.
	if s.c.State.PartlyRestored || s.Prepare.Step == 0 || s.Prepare.Error != "" ||
		s.PreparedEpoch != s.c.State.BackupEpoch() || len(p.steps) > 0 || s.isRunning(model.OpBackupExpire) {
		return
	}
	// An expiry runs alone, because it could remove files that a backup or verification is reading.
	busy := s.isRunning(model.OpBackupCreate) || s.isRunning(model.OpBackupVerify)
	if args, due := s.expiry(); due && !busy {
		s.attempt(p, model.OpBackupExpire, args, s.healthyWorkers())
	}
	if len(p.steps) == 0 && s.verifyIsDue() {
		s.verify(p)
	}
	if len(p.steps) == 0 && s.backupIsDue() {
		s.create(p)
	}
}

func (s backupSchedule) isRunning(op model.Op) bool {
	return s.c.Steps.AnyOpen(func(st *model.Step) bool { return st.Op == op && st.OnSecond() == s.Second })
}

// hasDatabaseToBackUp reports whether there is a database that no role change is affecting.
func hasDatabaseToBackUp(c *facts.Cluster) bool {
	switch {
	case c.State.Standby != nil:
		return c.State.Initialised && len(standbyNodes(c)) > 0
	case c.SinglePrimary:
		return facts.PrimaryHealthy(c) && !c.Steps.IsBecomingWritable(c.State.Primary.Node)
	}
	_, installed := c.State.Complete[model.PartDatabase]
	return installed && c.State.Primary.Epoch == 0 && slices.ContainsFunc(c.Serving, facts.AllRunning)
}

func archivesAsStandby(w backupWorker) bool {
	return w.Service.Launched.Parameters[model.ParameterArchive] == model.ArchiveAlways
}

func isRequested(a model.BackupAttempts) bool { return a.Requested > a.Step }

// isScheduled reports whether a scheduled time has passed since last, or there is no last time.
func (s backupSchedule) isScheduled(last time.Time, every model.Period) bool {
	return last.IsZero() || !s.c.Now.Before(s.Policy.NextAfter(last, every))
}

func (s backupSchedule) prepareIsDue() bool {
	archive := s.c.View.ArchiveOf(s.c.State, s.Second)
	altered := archive != nil && archive.Altered.After(s.Prepare.Began) && archive.Altered.Before(s.c.Now)
	return altered || isRequested(s.Prepare) || s.Prepare.Error != "" || s.PreparedEpoch != s.c.State.BackupEpoch() ||
		s.c.Now.Sub(s.Prepare.Began) >= prepareEvery || !s.Second && demotionAwaitsRepository(s.c)
}

// prepare proposes the check of the repository, on the primary if the cluster has one.
func (s backupSchedule) prepare(p *proposal) {
	c := s.c
	workers := slices.DeleteFunc(s.healthyWorkers(), func(w backupWorker) bool {
		return c.SinglePrimary && c.State.Standby == nil && !w.Primary
	})
	// A new primary must archive its predecessor's remaining WAL, so cancel any backup work that it
	// was given while it was a replica.
	switch st := backupStepOn(c, c.State.Primary.Node); {
	case len(p.cancels) > 0: // the other repository has freed the lane for itself
	case st != nil && st.Args.Epoch != c.State.Primary.Epoch:
		p.close(c, st, model.StatusCancelled, "the node has become the primary")
	case st != nil && (st.Op != model.OpBackupPrepare || st.OnSecond()) && c.State.WantsDemotion() && !s.Second &&
		s.retryDelay(model.OpBackupPrepare) <= 0:
		p.close(c, st, model.StatusCancelled, "the cluster is being demoted to a standby")
	default:
		s.attempt(p, model.OpBackupPrepare, model.BackupArgs{}, workers)
	}
}

func (s backupSchedule) backupIsDue() bool {
	// A gap in the archive triggers only one backup for each check of the repository.
	gap := s.Catalog.Gap != "" && s.Prepare.Step > s.Create.Step || s.Catalog.Newest() == nil
	archive := s.c.View.ArchiveOf(s.c.State, s.Second)
	dropped := archive != nil && archive.Error == "" && archive.Dropped.After(s.Create.Began) &&
		archive.Dropped.Before(s.c.Now)
	return gap || dropped || isRequested(s.Create) || s.fullIsDue() ||
		s.isScheduled(s.Create.Began, s.Policy.Every) || upgradeNeedsBackup(s.c) && s.Second == !s.c.State.WritesBackups()
}

func (s backupSchedule) fullIsDue() bool {
	return s.FullFrom > 0 || s.isScheduled(s.Full, s.Policy.FullEvery)
}

// rewindPatience is how long after a restore its backup waits for the replicas.
const rewindPatience = 5 * time.Minute

// yieldsToRewinds reports whether the backup that follows a restore should wait. It would load the
// only node that has the data, and delay the replicas that a failover needs. Meanwhile the older
// backups and the archive can restore every write.
func (s backupSchedule) yieldsToRewinds() bool {
	c := s.c
	return s.Archiving && !isRequested(s.Create) && c.HasDelta(c.PrimaryService()) && c.Now.Sub(c.State.Primary.Since) < rewindPatience &&
		slices.ContainsFunc(c.Serving, func(n upgrade.Node) bool {
			return isUndoneByRestore(c, n.ID()) && n.View.Reachable
		})
}

func (s backupSchedule) create(p *proposal) {
	if s.traits.NotDuringUpgrade && runsMixedVersions(s.c) {
		p.wait("backup", "", "a backup is due, and will be taken once all database nodes run the same version again")
		return
	}
	if s.yieldsToRewinds() {
		p.wait("backup", "", "a backup is due, and will be taken once the replicas have the restored data")
		return
	}
	if !s.c.SinglePrimary && s.c.Steps.IsRunning(model.OpBackupCreate) {
		return // all nodes take part in a backup, and in one at a time
	}
	workers := slices.DeleteFunc(s.healthyWorkers(), func(w backupWorker) bool {
		return s.c.SinglePrimary && !w.Primary && (s.traits.PrimaryOnly || w.Settings.ApplyDelay > 0)
	})
	// The damage may be in the data of the node that took the backup.
	if len(workers) > 1 && s.Create.Failures < 3 && slices.ContainsFunc(s.Damaged, func(id string) bool { return s.Catalog.Index(id) >= 0 }) {
		workers = slices.DeleteFunc(workers, func(w backupWorker) bool { return w.ID() == s.DamagedOn })
	}
	s.attempt(p, model.OpBackupCreate, model.BackupArgs{Full: s.fullIsDue() || !s.traits.Incremental}, workers)
}

// roomPatience is how long a verification waits for the only node that has room for it.
const roomPatience = 10 * time.Minute

// workersWithRoom returns the healthy workers that can restore the newest backup, and a node that
// can and has been away for less than roomPatience.
func (s backupSchedule) workersWithRoom() (roomy []backupWorker, returning *upgrade.Node) {
	size := s.Catalog.Newest().Size
	roomy = slices.DeleteFunc(s.healthyWorkers(), func(w backupWorker) bool { return !facts.FitsVerification(w.Service, size) })
	return roomy, firstNode(s.c.Serving, func(n upgrade.Node) bool {
		away := max(s.c.UnreachableFor(n), s.c.Elapsed(cmp.Or(n.View.DownSince, s.c.Now)))
		svc := s.c.ServiceOn(n)
		return svc.LastKnown().Room != nil && svc.LastKnown().Initialised && facts.FitsVerification(svc, size) && away < roomPatience
	})
}

// verify proposes a test restore on a node with room for it, or else on a temporary host. If there
// is neither, the backup's files are checked instead.
func (s backupSchedule) verify(p *proposal) {
	roomy, returning := s.workersWithRoom()
	workers := s.healthyWorkers()
	switch temporary, expected := s.temporaryWorker(); {
	case s.isRunning(model.OpBackupVerify):
	case len(roomy) > 0:
		workers = roomy
	case returning != nil:
		p.wait("backup", returning.ID(), "the verification is waiting for %s, which has room for it", returning.Name())
		return
	case temporary != nil:
		workers = []backupWorker{*temporary}
	case expected:
		p.wait("backup", "", "the verification is waiting for a temporary host, because no node has room for it")
		return
	}
	// An engine can find less room than it has reported, and checks the files only then.
	mayOnlyCheck := s.c.State.Format >= model.FormatInPlace && s.traits.Delta && (len(roomy) == 0 || s.Verify.Failures >= len(roomy))
	s.attempt(p, model.OpBackupVerify, model.BackupArgs{MayOnlyCheck: mayOnlyCheck}, workers)
}

// verifyIsDue reports whether a verification should run now. A backup that is due at the same time
// goes first, so that the new backup is verified.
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
	case s.Policy.VerifyEvery == model.Never:
		return false
	case cmp.Or(s.Verified, s.Checked) != nil && s.Verify.Error == "":
		due = s.Policy.NextAfter(s.Verify.Began, s.Policy.VerifyEvery)
	}
	return !s.c.Now.Before(due) && (!s.Create.Began.Before(due) || s.Create.Error != "" || !s.backupIsDue())
}

// expiry returns the arguments of an expiry, and whether it would remove anything.
func (s backupSchedule) expiry() (args model.BackupArgs, due bool) {
	args, ok := s.ExpiryArgs(s.c.Now)
	if !ok || s.Catalog.Newest() == nil || s.c.State.Frozen != nil ||
		s.Expire.Step > max(s.Create.Step, s.Verify.Step, s.Prepare.Step) {
		return args, false
	}
	own := model.BackupState{Catalog: s.Catalog.From(s.c.State.ExpiresFrom(s.Second)), Damaged: s.Damaged}
	unlisted := own.Catalog.Omitted > 0 && s.Expire.Step < s.Create.Step
	expired, _ := own.Expiry(args)
	return args, unlisted || s.Expire.Error != "" || len(expired) > 0
}

// healthyWorkers returns the workers whose databases are healthy and not about to be disrupted.
func (s backupSchedule) healthyWorkers() []backupWorker {
	c := s.c
	workers := slices.DeleteFunc(backupWorkers(c), func(w backupWorker) bool {
		_, requested := c.State.NodeRequests[w.ID()]
		return requested || w.InTurn
	})
	isDown := func(w backupWorker) bool { return w.Down != "" || w.Service.LastKnown().Damaged != "" && !w.Primary }
	if c.State.Standby == nil {
		return slices.DeleteFunc(workers, isDown)
	}
	following := standbyNodes(c)
	workers = slices.DeleteFunc(workers, func(w backupWorker) bool {
		return s.Archiving && !archivesAsStandby(w) ||
			!slices.ContainsFunc(following, func(n standbyNode) bool { return n.ID() == w.ID() })
	})
	if healthy := slices.DeleteFunc(slices.Clone(workers), isDown); len(healthy) > 0 {
		return healthy
	}
	return workers // all are unhealthy while the source is down, which is when backups matter most
}

// retryDelay returns how long op is still backing off.
func (s backupSchedule) retryDelay(op model.Op) time.Duration {
	earlier := s.Attempts(op)
	if earlier.Failures == 0 {
		return 0
	}
	return min(backupTasks[op].maxRetry, firstBackupRetry<<min(2*(earlier.Failures-1), 20)) - s.c.Now.Sub(earlier.Failed)
}

// attempt proposes op on one of workers, unless it is running or backing off.
func (s backupSchedule) attempt(p *proposal, op model.Op, args model.BackupArgs, workers []backupWorker) {
	c, earlier, task := s.c, s.Attempts(op), backupTasks[op].name+model.InRepository(s.Second)
	if s.Second && op == model.OpBackupPrepare {
		task = "the check of the second repository"
	}
	idle := s.idleWorkers(workers, earlier.Failures)
	switch delay := s.retryDelay(op); {
	case s.isRunning(op):
	case delay > 0:
		p.wait("backup", earlier.Node, "%s has failed %s and will be retried in %s",
			task, facts.Count(earlier.Failures, "time"), delay.Round(time.Second))
	case len(workers) == 0:
		p.add(wait("backup", "", "%s is due and is waiting for a healthy node", task).
			With(remedy.Repair("", "repair one that `ferryman nodes` shows as unhealthy")))
	case len(idle) > 0:
		args.Second = s.Second
		st := backupStep(c, op, chooseWorker(idle, earlier.Failures, earlier.Node), args)
		st.Attempt = earlier.Failures + 1
		p.step(st)
	}
}

// idleWorkers returns the workers whose backup lanes are free. While a replica works on the other
// repository, it omits the primary to spare it the load, unless two attempts have failed.
func (s backupSchedule) idleWorkers(workers []backupWorker, failures int) []backupWorker {
	sparePrimary := failures < 2 && slices.ContainsFunc(workers, func(w backupWorker) bool {
		st := backupStepOn(s.c, w.ID())
		return !w.Primary && st != nil && st.OnSecond() != s.Second
	})
	return slices.DeleteFunc(slices.Clone(workers), func(w backupWorker) bool {
		return backupStepOn(s.c, w.ID()) != nil || w.Primary && sparePrimary
	})
}

// chooseWorker returns the first of workers other than the one that failed last. Every third
// attempt uses the last worker, usually the primary, in case the fault lies with all replicas.
func chooseWorker(workers []backupWorker, failures int, failed model.NodeID) backupWorker {
	if last := workers[len(workers)-1]; failures%3 == 2 && last.ID() != failed {
		return last
	}
	other := slices.IndexFunc(workers, func(w backupWorker) bool { return failures == 0 || w.ID() != failed })
	return workers[max(0, other)]
}

// backupStep returns the first attempt of op on a worker.
func backupStep(c *facts.Cluster, op model.Op, w backupWorker, args model.BackupArgs) model.Step {
	args.Service, args.Repository = w.Service.Slot, c.State.BackupSet(args.Second).Repository
	st := model.Step{
		Op: op, Node: w.ID(), Attempt: 1, Deadline: c.Policy.StepDeadline,
		Args: model.Args{Epoch: c.State.BackupEpoch(), Backup: &args},
	}
	if c.SinglePrimary && c.State.Standby == nil && !w.Primary {
		st.Args.From = c.PrimaryService().Address
	}
	return st
}

// superviseBackupStep closes a backup or restore step that its node cannot finish. The node itself
// ends a step that makes no progress, so a running step has no deadline here.
func superviseBackupStep(c *facts.Cluster, p *proposal, st *model.Step) {
	n, member := c.Node(st.Node)
	status := n.View.Status
	finished := slices.ContainsFunc(status.Outcomes, func(o model.Outcome) bool { return o.Step == st.ID })
	switch {
	case !member:
		p.close(c, st, model.StatusCancelled, "the node has left the cluster")
	case st.Op.InBackupLane() && (c.IsUpdating(st.Node) || n.Member.Want != model.WantActive):
		p.close(c, st, model.StatusCancelled, "the node is being updated or stopped")
	case c.IsOverdue(n):
		p.close(c, st, model.StatusFailed, "the node has been unreachable for "+c.UnreachableFor(n).Round(time.Second).String())
	case !n.View.Reachable:
		p.wait("unreachable", st.Node, "operation %s is waiting for %s, which has been unreachable for %s; "+
			"it fails unless the node returns within cluster.dead_after",
			st.Op, n.Name(), c.UnreachableFor(n).Round(time.Second))
	case !finished && !slices.Contains(status.Running, st.ID) && c.Elapsed(st.Since) >= st.Deadline.Std():
		p.close(c, st, model.StatusTimedOut, "the backup operation has passed its deadline and is no "+
			"longer running on the node")
	}
}

// upgradeNeedsBackup reports whether a database version upgrade is waiting only for the backup that
// backups.maxAgeBeforeUpgrade requires. The second repository counts only if the cluster writes to
// no other, so that an outage of the second repository does not block upgrades.
func upgradeNeedsBackup(c *facts.Cluster) bool {
	if !c.State.Rollout.Open() {
		return false
	}
	b := c.State.BackupSet(!c.State.WritesBackups())
	if b == nil {
		return false
	}
	r, maxAge := c.Rollout(model.PartDatabase), b.Policy.MaxAgeBeforeUpgrade.Std()
	begun := len(r.Finished) > 0 || c.AnyUpdating(r.Part)
	// If this rollout is also the one that turns archiving on, no backup is possible before it.
	archiving := r.From.Target.Parameters[model.ParameterArchive]
	impossible := b.Archiving && (archiving == "" || c.State.Standby != nil && archiving != model.ArchiveAlways)
	if maxAge == 0 || r.Status != model.PartOpen || r.First || r.To.Target.Version == r.From.Target.Version ||
		begun || impossible || !c.Rollout(model.PartAgents).Status.Done() ||
		!upgrade.Gates(c.State, r.Part, r.PartProgress, r.Nodes(), c.Now).Open() {
		return false
	}
	newest := b.Catalog.Newest()
	return newest == nil || c.Now.Sub(facts.Later(newest.Ended, b.Create.Began)) > maxAge
}

// whyBackupsHoldRollout returns why backups or a restore keep a node update from beginning, or nil.
func whyBackupsHoldRollout(c *facts.Cluster, r facts.Rollout) *model.Wait {
	switch traits := backupTraits(c); {
	case c.State.Restore.Open() && !facts.RestoredDatabaseIsStuck(c):
		return explained("restore", operation.ExplainRestore(&c.State)).Prefixed("the rollout is waiting: ").Wait("")
	case cmp.Or(c.State.Backups, c.State.SecondBackups) == nil || r.Part != model.PartDatabase:
	case upgradeNeedsBackup(c):
		return wait("backup", "", "the upgrade is waiting for a backup that is at most %s old", c.State.Accepted.Document.Backups.MaxAgeBeforeUpgrade).
			With(remedy.Publish("backups.maxAgeBeforeUpgrade", "remove backups.maxAgeBeforeUpgrade to upgrade without one"))
	case traits != nil && traits.NotDuringUpgrade && c.Steps.IsRunning(model.OpBackupCreate):
		return wait("backup", "", "the rollout is waiting for the running backup to finish")
	}
	return nil
}
