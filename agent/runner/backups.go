package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/backupstore"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

// maxBackupNotes limits the notes of one step, because each becomes an event.
const maxBackupNotes = 8

// backupLane lets one backup or restore step at a time use the engines, and holds its progress.
type backupLane struct {
	// lock is locked while the engine works, which can outlast the step.
	lock chan struct{}

	mu       sync.Mutex
	progress *model.BackupProgress
	pace     pace
	opening  map[string]chan struct{} // by directory; closed when awaitStorage has opened it
}

// storageTimeout is how long a repository's directory may take to open.
const storageTimeout = 30 * time.Second

// awaitStorage fails if opening dir hangs, as on a network file system whose server is down. An
// engine that hung there would hold the backup lane and block the other repository.
func (l *backupLane) awaitStorage(ctx context.Context, dir string) error {
	l.mu.Lock()
	opened, pending := l.opening[dir]
	if !pending {
		if opened = make(chan struct{}); l.opening == nil {
			l.opening = map[string]chan struct{}{}
		}
		l.opening[dir] = opened
		go func() { // nothing can interrupt it, so there is at most one for each directory
			if f, err := os.Open(dir); err == nil { // the engine reports an error
				f.Close()
			}
			l.mu.Lock()
			defer l.mu.Unlock()
			delete(l.opening, dir)
			close(opened)
		}()
	}
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, storageTimeout)
	defer cancel()
	select {
	case <-opened:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the backup directory %s is not responding; check its mount: %w", dir, context.Cause(ctx))
	}
}

// setProgress publishes the progress of a step with the next status, and reports whether it has
// changed.
func (l *backupLane) setProgress(p model.BackupProgress) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p.Work = l.pace.measure(p.Work, time.Now())
	changed := l.progress == nil || *l.progress != p
	l.progress = &p
	return changed
}

// currentProgress returns the latest progress if its step is among the running ones.
func (l *backupLane) currentProgress(running map[uint64]*attempt) *model.BackupProgress {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.progress == nil || running[l.progress.Step] == nil {
		return nil
	}
	return l.progress
}

// backup runs a backup or restore step. The step fails if it makes no progress for its deadline,
// even if the engine does not return, as on a hung network file system.
func (r *Runner) backup(ctx context.Context, s model.Step) (effect, error) {
	w, job, err := r.backupJob(s)
	if err != nil {
		return effect{}, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	limit := cmp.Or(s.Deadline, model.DefaultStepDeadline).Std()
	stall := time.AfterFunc(limit, func() {
		cancel(fmt.Errorf("the backup or restore made no progress "+
			"for %s", limit))
	})
	defer stall.Stop()
	job.Progress = func(work model.Work) {
		if s.Op == model.OpBackupVerify { // which must not look like a restore of the database
			work.What += " for a verification"
		}
		if ctx.Err() == nil && r.lane.setProgress(model.BackupProgress{Step: s.ID, Work: work}) {
			stall.Reset(limit)
		}
	}
	if dir := job.Repository.Path; dir != "" && s.Op != model.OpRestoreDiscard && s.Op != model.OpRestoreActivate {
		if err := r.lane.awaitStorage(ctx, dir); err != nil {
			return effect{}, err
		}
	}
	select {
	case r.lane.lock <- struct{}{}:
	case <-ctx.Done():
		return effect{}, fmt.Errorf("%w, because an earlier backup operation is still running; check "+
			"whether the repository's storage is hung", context.Cause(ctx))
	}

	var result model.Result
	done := make(chan error, 1)
	r.work.Go(func() {
		defer func() { <-r.lane.lock }()
		var err error
		result, err = w.runBackupOp(ctx, s, job)
		done <- err
	})
	select {
	case err = <-done:
	case <-ctx.Done():
		return effect{}, context.Cause(ctx)
	}
	if err != nil && ctx.Err() != nil {
		return effect{}, context.Cause(ctx)
	}
	return effect{result: result}, model.AdviseFor(job.Second, err)
}

// backupJob returns the service of a backup step and the arguments that all engine calls share.
func (r *Runner) backupJob(s model.Step) (*watcher, dbhooks.BackupJob, error) {
	job := dbhooks.BackupJob{Primary: s.Args.From, Epoch: s.Args.Epoch}
	args := s.Args.Backup
	if args == nil {
		return nil, job, fmt.Errorf("%w: internal error: backup operation %s has no arguments", model.ErrInvalid, s.Op)
	}
	w := r.watcher(args.Service)
	if w == nil || w.svc.Backups == nil || r.deps.Repository == nil {
		return nil, job, fmt.Errorf("backups of service %q: %w on this node", args.Service, model.ErrUnsupported)
	}
	// A copy to or from a replaced disk would succeed, but lack data.
	if s.Op == model.OpBackupCreate || s.Op == model.OpRestoreCopy {
		if err := hostfs.CheckMountsCurrent("the agent", os.Getpid()); err != nil {
			return nil, job, err
		}
	}
	var err error
	if job.Repository, job.TakeOver, err = r.deps.Repository(*args); err != nil {
		return nil, job, err
	}
	// Only a prepare step may take the second repository, as only it checks that the owner is down.
	job.Second, job.TakeOver = args.Second, job.TakeOver && (!args.Second || s.Op == model.OpBackupPrepare)
	state := r.replicatedState()
	if b := state.BackupSet(args.Second); b != nil {
		job.Damaged = b.Damaged
		job.Existed = b.Prepare.Step > 0 || !b.Second && wasBootstrappedFromOwnRepository(state)
		if s.Op == model.OpBackupPrepare {
			job.Reclaim, job.TakeOver = b.ReclaimFrom, job.TakeOver && (!b.Second || b.ReclaimFrom == "")
		}
	}
	if args.Bootstrap {
		job.Keep = state.BackupPolicy().KeptOutlets()
	}
	selected := r.journal.selection(w.svc.Slot)
	job.Parameters, job.Full, job.Restore = selected.Selected.Parameters, args.Full, args.Restore
	job.InPlace, job.Consent = args.InPlace, args.Consent
	if version := selected.Selected.Version; version != "" {
		release, err := r.findRelease(w.svc.Service.Engine, version, selected.Digest)
		if err != nil {
			return nil, job, err
		}
		job.Home = release.Path
	}
	if dial := r.deps.DialBackup; dial != nil {
		job.Dial = func(ctx context.Context, address string) (io.ReadWriteCloser, error) { return dial(ctx, s, address) }
	}
	return w, job, nil
}

// wasBootstrappedFromOwnRepository reports whether the cluster's database was restored from the
// repository that it now backs up to.
func wasBootstrappedFromOwnRepository(s model.State) bool {
	p, r := s.BackupPolicy(), s.Restore
	return r != nil && r.Bootstrap && r.Restored != nil && !r.Began.Before(s.Backups.Since) &&
		p != nil && p.Bootstrap != nil && p.Bootstrap.Repository == nil
}

func (r *Runner) replicatedState() (s model.State) {
	if r.deps.State != nil {
		s = r.deps.State()
	}
	return s
}

// checkRepositoryIsUnused fails if a repository has backups or cannot be listed in full. This keeps
// a cluster that replaces a lost one from creating and serving an empty database.
func (r *Runner) checkRepositoryIsUnused(ctx context.Context, s model.Step) error {
	if err := r.checkHasNoBackups(ctx, s, false); err != nil || r.replicatedState().SecondBackups == nil {
		return err
	}
	return model.AdviseFor(true, r.checkHasNoBackups(ctx, s, true))
}

func (r *Runner) checkHasNoBackups(ctx context.Context, s model.Step, second bool) error {
	s.Args.Backup = &model.BackupArgs{Service: s.Service, Second: second}
	block, remedy := "the backups block", "set backups.bootstrap"
	if second {
		block, remedy = "backups.second", "make it backups.repository and set backups.bootstrap"
	}
	w, job, err := r.backupJob(s)
	if errors.Is(err, model.ErrUnsupported) || errors.Is(err, model.ErrConflict) {
		return nil // the engine or the desired state has no backups
	} else if err != nil {
		return err
	}
	var omitted atomic.Pointer[string] // a damaged backup is noted instead of listed
	job.Note = func(note string) { omitted.Store(&note) }
	catalog, err := w.svc.Backups.ListBackups(ctx, job)
	if note := omitted.Load(); note != nil {
		err = cmp.Or(err, errors.New(*note))
	}
	switch {
	case catalog.Newest() != nil:
		return fmt.Errorf("backup repository %s has backups of an earlier cluster, so Ferryman did not "+
			"create an empty database; %s to restore them, or choose another "+
			"backups.repository.name", job.Repository.Repository, remedy)
	case err != nil && !errors.Is(err, backupstore.ErrNotFound):
		return fmt.Errorf("cannot tell whether backup repository %s has backups of an earlier cluster, so "+
			"Ferryman did not create an empty database; make the repository readable, or remove "+
			"%s until the database exists: %w", job.Repository.Repository, block, err)
	}
	return nil
}

// ServeBackup lets the engine serve a stream for another node's step. The caller must have checked
// that the step is committed and open, and that the stream comes from the step's node.
func (r *Runner) ServeBackup(ctx context.Context, s model.Step, stream io.ReadWriter) error {
	if s.Args.Major != nil {
		return r.serveMajor(ctx, s, stream)
	}
	// The step names the caller's service, which may have a different name on this host.
	backedUp := slices.IndexFunc(r.watchers, func(w *watcher) bool { return w.svc.Backups != nil })
	if args := s.Args.Backup; args != nil && backedUp >= 0 && r.watcher(args.Service) == nil {
		local := *args
		local.Service, s.Args.Backup = r.watchers[backedUp].svc.Slot, &local
	}
	w, job, err := r.backupJob(s)
	if err != nil {
		return err
	}
	server, ok := w.svc.Backups.(dbhooks.BackupServer)
	if !ok {
		return fmt.Errorf("sending data to another node for its backup is %w by this engine", model.ErrUnsupported)
	}
	job.Dial = nil
	return server.ServeBackup(ctx, job, stream)
}

// runBackupOp makes the engine calls of one step. The result is meaningful even after an error.
func (w *watcher) runBackupOp(ctx context.Context, s model.Step, job dbhooks.BackupJob) (model.Result, error) {
	var mu sync.Mutex
	var notes []string
	job.Note = func(note string) {
		mu.Lock()
		defer mu.Unlock()
		if len(notes) < maxBackupNotes {
			notes = append(notes, model.LastLines(note, maxReason/4))
		}
	}
	e, out := w.svc.Backups, &model.BackupResult{}
	var setAside string
	var err error
	switch s.Op {
	case model.OpBackupPrepare:
		if err = w.r.checkTakeOver(ctx, s, job); err == nil {
			err = e.PrepareBackups(ctx, job)
		}
	case model.OpBackupCreate:
		out.Backup, err = e.CreateBackup(ctx, job)
	case model.OpBackupExpire:
		err = expireBackups(ctx, e, job, *s.Args.Backup, w.r.replicatedState().ExpiresFrom(job.Second))
	case model.OpBackupVerify:
		err = verifyBackup(ctx, e, job, s.Args.Backup.MayOnlyCheck, out)
	case model.OpRestoreCopy:
		job.Target = s.Args.Backup.Target
		if err = w.r.checkTakeOver(ctx, s, job); err == nil && w.r.deps.CheckRestore != nil {
			err = w.r.deps.CheckRestore(ctx, &job)
		}
		if err == nil {
			out.HadTLS, err = w.inheritsTLS(ctx, s, job)
		}
		if err == nil {
			err = restoreCopy(ctx, e, job, s.Args.Backup.Target, out)
		}
	case model.OpRestoreActivate:
		if err = w.r.checkTakeOver(ctx, s, job); err == nil { // the copy may have taken hours
			setAside, err = w.activateRestore(ctx, job)
		}
	case model.OpRestoreDiscard:
		err = e.DiscardRestore(ctx, job)
	default:
		err = fmt.Errorf("%s: this agent version does not know this operation: %w", s.Op, model.ErrUnsupported)
	}
	changes := s.Op == model.OpBackupPrepare || s.Op == model.OpBackupCreate || s.Op == model.OpBackupExpire
	if err == nil && changes && job.Restore == 0 { // the restoring node reads the catalog next
		err = readCatalog(ctx, e, job, out)
	}
	// Backup tools report the error only as text.
	if dir := job.Repository.Path; err != nil && dir != "" && strings.Contains(err.Error(), "ead-only file system") {
		err = fmt.Errorf("the agent cannot write to a directory; in agent.yaml, list %s under backups.directories "+
			"and any PostgreSQL tablespace under database.tablespace_dirs, run `sudo ferryman setup` and restart the agent: %w", dir, err)
	}
	out.Damaged, out.Invalid = errors.Is(err, dbhooks.ErrDamagedBackup), errors.Is(err, model.ErrInvalid)
	if s.Op == model.OpBackupPrepare { // nothing else lets a demotion begin without the archive
		out.Invalid = errors.Is(err, backupstore.ErrNotOwner)
	}
	if replaced, ok := errors.AsType[backupstore.ReplacedError](err); ok {
		out.ReplacedBy = replaced.By
	}
	out.Partial = errors.Is(err, dbhooks.ErrPartlyRestored)
	mu.Lock()
	defer mu.Unlock()
	return model.Result{Backup: out, SetAside: setAside, Notes: notes}, err
}

// inheritsTLS returns BackupResult.HadTLS, if the cluster has a use for it.
func (w *watcher) inheritsTLS(ctx context.Context, s model.Step, job dbhooks.BackupJob) (bool, error) {
	state := w.r.replicatedState()
	if !s.Args.Backup.Bootstrap || w.r.deps.OwnerHadTLS == nil || !w.svc.Engine.Traits().WantsCA ||
		!state.MayGetDefaultTLS() && !state.HasDefaultTLS() {
		return false, nil
	}
	return w.r.deps.OwnerHadTLS(ctx, job.Repository)
}

// checkTakeOver fails if s would take the repository from a running cluster. A promoted standby
// cluster skips the check if its source is known to be demoted or down.
func (r *Runner) checkTakeOver(ctx context.Context, s model.Step, job dbhooks.BackupJob) error {
	b := r.replicatedState().Backups
	unproven := b != nil && !b.CheckOwnerFrom.IsZero() && !s.Since.Before(b.CheckOwnerFrom)
	if !s.Args.Backup.Bootstrap && !job.Second && !unproven || !job.TakeOver || r.deps.CheckTakeOver == nil {
		return nil
	}
	return r.deps.CheckTakeOver(ctx, job.Repository)
}

// readCatalog adds the repository's content to out, and checks that it has out's backup.
func readCatalog(ctx context.Context, e dbhooks.BackupEngine, job dbhooks.BackupJob, out *model.BackupResult) error {
	catalog, err := e.ListBackups(ctx, job)
	if err != nil {
		return err
	}
	if out.Backup != "" && catalog.Index(out.Backup) < 0 {
		return fmt.Errorf("backup %s was reported as complete, but the repository does not list it", out.Backup)
	}
	catalog = catalog.Trimmed()
	catalog.Gap = model.LastLines(catalog.Gap, maxReason/4)
	out.Catalog = &catalog
	return nil
}

// expireBackups applies the retention policy to all backups that began at from or later. The leader
// knows only the newest part of the catalog.
func expireBackups(ctx context.Context, e dbhooks.BackupEngine, job dbhooks.BackupJob, args model.BackupArgs, from time.Time) error {
	catalog, err := e.ListBackups(ctx, job)
	own := model.BackupState{Catalog: catalog.From(from), Damaged: job.Damaged}
	expired, kept := own.Expiry(args)
	if err != nil || len(expired) == 0 {
		return err
	}
	job.Expired, job.Backup, job.Pinned = expired, own.Catalog.Backups[kept], own.Pinned(args.Restored, args.Months, args.Years)
	return e.ExpireBackups(ctx, job)
}

// backupChecker is an engine that can check a backup and the log after it without restoring them.
type backupChecker interface {
	CheckBackup(context.Context, dbhooks.BackupJob) error
}

func verifyBackup(ctx context.Context, e dbhooks.BackupEngine, job dbhooks.BackupJob, mayOnlyCheck bool, out *model.BackupResult) error {
	job.Damaged = nil // a verification may clear a backup
	job, err := planFromCatalog(ctx, e, job, model.RestoreTarget{})
	if err != nil {
		return err
	}
	out.Backup = job.Backup.ID
	point, err := e.VerifyBackup(ctx, job)
	if checker, ok := e.(backupChecker); ok && mayOnlyCheck && errors.Is(err, dbhooks.ErrNoRoom) {
		if err = checker.CheckBackup(ctx, job); err == nil {
			out.Checked = true
			return nil
		}
	}
	if err != nil && strings.Contains(err.Error(), "backup "+out.Backup) {
		return err
	} else if err != nil {
		return fmt.Errorf("backup %s: %w", out.Backup, err)
	}
	point.Backup = cmp.Or(point.Backup, out.Backup)
	out.Restored = &point
	return nil
}

func restoreCopy(
	ctx context.Context, e dbhooks.BackupEngine, job dbhooks.BackupJob, target model.RestoreTarget,
	out *model.BackupResult,
) error {
	var err error
	_, plans := e.(restorePlanner)
	// An engine with PointInTime chooses the backup itself, unless it cannot plan for the target.
	if job.Target = target; !e.BackupTraits().PointInTime || target.IsExtended() && !plans {
		if job, err = planFromCatalog(ctx, e, job, target); err != nil {
			return err
		}
	}
	out.Backup = job.Backup.ID
	point, err := e.RestoreBackup(ctx, job)
	if err != nil {
		return err
	}
	point.Backup = cmp.Or(point.Backup, out.Backup)
	out.Backup, out.Restored = point.Backup, &point
	return nil
}

// restorePlanner is an engine that can plan restores for which the catalog is not enough. Only such
// an engine gets a target that IsExtended: others might ignore its limits and restore everything.
type restorePlanner interface {
	PlanRestore(context.Context, dbhooks.BackupJob) (dbhooks.BackupJob, error)
}

// PlanRestore reads the repository and completes job for a restore to target. It fails if the
// repository cannot reach the target.
func PlanRestore(
	ctx context.Context, e dbhooks.BackupEngine, job dbhooks.BackupJob, target model.RestoreTarget,
) (dbhooks.BackupJob, error) {
	if planner, ok := e.(restorePlanner); ok {
		job.Target = target
		return planner.PlanRestore(ctx, job)
	}
	return planFromCatalog(ctx, e, job, target)
}

func planFromCatalog(
	ctx context.Context, e dbhooks.BackupEngine, job dbhooks.BackupJob, target model.RestoreTarget,
) (dbhooks.BackupJob, error) {
	if err := target.Check(false); err != nil {
		return job, err
	}
	catalog, err := e.ListBackups(ctx, job)
	if err != nil {
		return job, err
	}
	if job.Backup, err = catalog.Base(target, e.BackupTraits().PointInTime); err != nil {
		return job, err
	}
	if !e.BackupTraits().PointInTime && target.Backup == "" {
		if err := catalog.CheckSound(job.Backup.ID, job.Damaged); err != nil {
			return job, err
		}
	}
	job.Target = target
	if n := len(catalog.Ranges); n > 0 && target == (model.RestoreTarget{}) {
		job.Reach = catalog.Ranges[n-1].End
	}
	return job, nil
}

// activateRestore stops the server of an engine with one primary and swaps its data. There is no
// checkpoint that could refuse the stop: the operator has chosen to replace these data.
func (w *watcher) activateRestore(ctx context.Context, job dbhooks.BackupJob) (setAside string, err error) {
	if w.svc.Engine.Traits().Primaries != 1 {
		return w.svc.Backups.ActivateRestore(ctx, job)
	}
	if err := w.r.deps.Units.Stop(ctx, w.svc.Unit); err != nil {
		return "", fmt.Errorf("stop unit %s: %w", w.svc.Unit, err)
	}
	now, err := w.freshStatus(ctx)
	if err != nil {
		return "", err
	}
	if now.Up() {
		return "", fmt.Errorf("cannot replace the data of %s, because its server is still running after unit %s was "+
			"stopped; stop it, and check whether something else restarts it", w.svc.Slot, w.svc.Unit)
	}
	if setAside, err = w.svc.Backups.ActivateRestore(ctx, job); err == nil {
		w.forgetData()
	}
	return setAside, err
}

// forgetData drops what the watcher remembers of data that have been replaced.
func (w *watcher) forgetData() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.place = model.Place{}
	w.instance.Initialised, w.instance.History, w.instance.Position, w.instance.Before = true, "", 0, nil
	w.instance.Earlier = nil
}

// backupTraits returns nil if the service cannot be backed up.
func backupTraits(s Service) *model.BackupTraits {
	if s.Backups == nil {
		return nil
	}
	traits := s.Backups.BackupTraits()
	return &traits
}

// lastingArchive returns the WAL archive status without the fields that change constantly.
func lastingArchive(a *model.ArchiveStatus) *model.ArchiveStatus {
	if a == nil {
		return nil
	}
	return &model.ArchiveStatus{Error: a.Error, Dropped: a.Dropped, Altered: a.Altered}
}

// dropCatalogs removes the backup catalogs from recorded outcomes, because they are large. The
// leader has read each catalog by the time that it plans the node's next backup step.
func (b *journalState) dropCatalogs() {
	for i := range b.Entries {
		if result := &b.Entries[i].Outcome.Result; result.Backup != nil && result.Backup.Catalog != nil {
			small := *result.Backup
			small.Catalog, result.Backup = nil, &small
		}
	}
}
