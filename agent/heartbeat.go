package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/nativebackup"
	"ferryman/internal/backupstore"
	"ferryman/internal/wait"
	"ferryman/model"
)

// This file records in a backup repository that its owner is running, and which backups the
// owner has found damaged. It keeps a new cluster from taking over the repository of a running one.

const (
	// checkEvery is how often each node reads the heartbeat. It renews one that is renewAfter old,
	// so any surviving node keeps it recent, with or without a quorum.
	checkEvery = 30 * time.Second
	renewAfter = time.Minute
	// returningCheckEvery replaces checkEvery while the host returns from its turn.
	returningCheckEvery = 3 * time.Second
	// silentAfter is the age at which a heartbeat no longer counts. It allows for clock skew.
	silentAfter = 5 * time.Minute
	maxSkew     = 3 * time.Minute
)

// heartbeatKeeper renews and checks the heartbeats on one node.
type heartbeatKeeper struct {
	Node string
	// State returns the replicated state, and Changed a channel that is closed at its next change.
	State   func() model.State
	Changed func() <-chan struct{}
	// Engine is nil if the node has no database with backups.
	Engine dbhooks.BackupEngine
	// SecretsDir is the host's directory of backup secrets.
	SecretsDir string
	// Trusts reports whether the settings of the active desired state may be used.
	Trusts  func(model.State) bool
	Request func(context.Context, model.Request) error
	Log     *slog.Logger
	// ProblemChanged is called when Problem changes.
	ProblemChanged func()
	HasLeader      func() bool

	results [2]atomic.Pointer[error] // of the latest renewal in each repository; nil before the first

	// reportedMissing holds the repositories for which this node found no owner record and asked
	// the leader to check. It asks only once, because the fault may be limited to this host.
	reportedMissing sync.Map

	roll atomic.Pointer[rollCall] // nil while the node has a Raft leader

	firstSeen sync.Map // the first heartbeat that CheckTakeOver read, by repository and owner
}

// errNotMounted is the end of the error for a repository that only this host finds empty.
var errNotMounted = errors.New("this host can neither restore from it nor archive to it; mount the storage that the other hosts use")

// Problem returns why this host does not see a repository that the cluster uses, or "".
func (k *heartbeatKeeper) Problem() string {
	for i := range k.results {
		if err := k.results[i].Load(); err != nil && errors.Is(*err, errNotMounted) {
			return (*err).Error()
		}
	}
	return ""
}

// RepositoryError returns NodeStatus.RepositoryError. Unlike Problem, it includes failures that all
// hosts may share.
func (k *heartbeatKeeper) RepositoryError(s model.State) string {
	for i := range k.results {
		switch b, err := s.BackupSet(i == 1), k.results[i].Load(); {
		case b == nil || k.Engine == nil:
		case err == nil:
			return "backup repository " + b.Repository + " has not responded to this host yet"
		case *err != nil:
			return (*err).Error()
		}
	}
	return ""
}

// noteResult records the result of renewing a repository's heartbeat.
func (k *heartbeatKeeper) noteResult(second bool, err error) {
	slot := &k.results[0]
	if second {
		slot = &k.results[1]
	}
	if before := slot.Swap(&err); before == nil || fmt.Sprint(*before) != fmt.Sprint(err) {
		k.ProblemChanged()
	}
}

// Run renews the heartbeats until ctx is done. One repository's hung storage does not delay the
// other's.
func (k *heartbeatKeeper) Run(ctx context.Context) {
	var others sync.WaitGroup
	others.Go(func() { k.keep(ctx, true) })
	others.Go(func() { k.callRoll(ctx) })
	k.keep(ctx, false)
	others.Wait()
}

func (k *heartbeatKeeper) keep(ctx context.Context, second bool) {
	var due time.Time
	var prepared uint64
	var turnSince time.Time
	var failing bool
	for k.Engine != nil && ctx.Err() == nil {
		changed := k.Changed()
		// Also renew right after a new prepare step, which may have made this cluster the owner.
		s := k.State()
		turn := k.ownTurn(s)
		if b := s.BackupSet(second); b != nil && (b.Prepare.Step != prepared || !turn.Since.Equal(turnSince) || time.Until(due) <= 0) {
			due, prepared, turnSince = time.Now().Add(checkEvery), b.Prepare.Step, turn.Since
			if turn.Phase == model.TurnReturning { // its end depends on the result
				due = time.Now().Add(returningCheckEvery)
			}
			err := abandonable(ctx, func() error { return k.renew(ctx, s, b) })
			if ctx.Err() != nil {
				return
			} else if err != nil && !failing {
				k.Log.Warn("cannot renew the heartbeat in the backup repository; retrying",
					"repository", b.Repository, "error", err)
			}
			failing = err != nil
			k.noteResult(second, err)
		} else if b == nil {
			k.noteResult(second, nil)
		}
		delay := time.Until(due)
		if delay <= 0 {
			delay = checkEvery
		}
		wait.ForChange(ctx, changed, delay)
	}
}

func (k *heartbeatKeeper) ownTurn(s model.State) model.Turn {
	self, _ := s.Member(k.Node)
	return s.Turns[self.ID]
}

// renew writes a heartbeat if the cluster owns the repository. If the cluster is no longer the
// owner, renew asks the leader to check the repository now instead of at the hourly check.
func (k *heartbeatKeeper) renew(ctx context.Context, s model.State, b *model.BackupSet) error {
	if !k.Trusts(s) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkEvery)
	defer cancel()
	r := dbhooks.NewRepository(b.Policy.Repository, s.Cluster, k.SecretsDir)
	store, closeStore, err := nativebackup.OpenStore(r)
	if err != nil {
		return err
	}
	defer closeStore()
	folder := nativebackup.OwnerFolder(k.Engine, r)
	t, err := backupstore.ReadTenure(ctx, store, folder)
	if t.Cluster != "" {
		k.reportedMissing.Delete(b.Repository)
	}
	if t.Cluster == s.Cluster {
		err = cmp.Or(recordRecovery(ctx, store, folder, s), err)
	}
	switch {
	case err != nil && r.Path != "" && isMissing(r.Path) && b.HasOwned():
		return fmt.Errorf("%w; %w", err, errNotMounted)
	case t.Cluster == s.Cluster && (time.Since(t.Heartbeat).Abs() >= renewAfter || !slices.Equal(t.Damaged, b.Damaged) ||
		t.TLS != servesManagedTLS(s) || k.owesAnswer(t) || k.ownTurn(s).Phase == model.TurnReturning): // only a write shows that the storage is still writable
		t.TLS = servesManagedTLS(s)
		return backupstore.WriteHeartbeat(ctx, store, folder, k.renewed(t, b.Damaged))
	case t.Cluster == s.Cluster, t.Cluster == "" && err != nil, !b.Writable, !b.HasOwned(), b.Prepare.Error != "":
		return err
	}
	reason := "the backup repository now belongs to cluster " + t.Cluster
	if t.Cluster == "" {
		if _, reported := k.reportedMissing.LoadOrStore(b.Repository, true); reported {
			return fmt.Errorf("backup repository %s has no owner record here, so %w", b.Repository, errNotMounted)
		}
		reason = "node " + k.Node + " finds no owner record in the backup repository"
	}
	return k.Request(ctx, model.Request{Kind: model.RequestListBackups, Second: b.Second, By: k.Node, Reason: reason})
}

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

func readTenure(ctx context.Context, e dbhooks.BackupEngine, r dbhooks.Repository) (backupstore.Tenure, error) {
	store, closeStore, err := nativebackup.OpenStore(r)
	if err != nil {
		return backupstore.Tenure{}, err
	}
	defer closeStore()
	return backupstore.ReadTenure(ctx, store, nativebackup.OwnerFolder(e, r))
}

// servesManagedTLS returns Tenure.TLS. A second port is only ever set by the desired state.
func servesManagedTLS(s model.State) bool { return s.TLSPolicy().Managed && s.TLSPolicy().Port == 0 }

// OwnerHadTLS returns Tenure.TLS of r. A damaged record must not prevent a restore, and counts as
// false.
func (k *heartbeatKeeper) OwnerHadTLS(ctx context.Context, r dbhooks.Repository) (bool, error) {
	t, err := readTenure(ctx, k.Engine, r)
	if err != nil && !errors.Is(err, backupstore.ErrDamaged) {
		return false, fmt.Errorf("cannot read the heartbeat in repository %s: %w", r.Repository, err)
	}
	return t.TLS, nil
}

// CheckTakeOver fails if another cluster owns r and may be running, unless the desired state names
// that cluster.
func (k *heartbeatKeeper) CheckTakeOver(ctx context.Context, r dbhooks.Repository) error {
	t, err := readTenure(ctx, k.Engine, r)
	s := k.State()
	second := s.SecondBackups != nil && s.SecondBackups.Repository == r.Repository.String()
	promoted := !second && s.Backups != nil && s.Backups.TakeOver
	confirmed := s.BackupPolicy().TakeOverFrom()
	if promoted {
		confirmed = s.Backups.ReclaimFrom
	}
	if t.Cluster == r.Cluster || t.Cluster != "" && t.Cluster == confirmed {
		return nil
	}
	// In these two cases the cluster keeps running while it retries, possibly for weeks. An agent
	// restart resets wasRenewed, so also compare with a time from the replicated state.
	outlived := (second || promoted) && t.Heartbeat.After(s.BackupSet(second).Since.Add(maxSkew))
	var condition string
	switch last := " (last heartbeat at " + t.Heartbeat.UTC().Format(time.RFC3339) + ")"; {
	case err != nil && t.Cluster == "":
		return fmt.Errorf("cannot read the owner of repository %s: %w", r.Repository, err)
	case err != nil:
		condition = fmt.Sprintf("may still be running (%v)", err)
	case k.wasRenewed(r, t) || outlived:
		condition = "has been running since this cluster first tried to take it over" + last
	case time.Since(t.Heartbeat) < silentAfter:
		condition = "may still be running" + last + "; without another heartbeat, the takeover will " +
			"proceed by itself after " + t.Heartbeat.Add(silentAfter).UTC().Format(time.RFC3339)
	default:
		return nil
	}
	if promoted {
		return fmt.Errorf("%w, %s, which %s; to take the repository and stop that cluster's writes, run "+
			"`ferryman backups reclaim %[2]s`; for a drill, run `ferryman desired set --unset backups`",
			backupstore.ErrNotOwner, t.Cluster, condition)
	}
	drill := "name its repository under backups.bootstrap and use another for this cluster"
	if second {
		drill = "set backups.second to false"
	}
	return fmt.Errorf("%w: cluster %s owns the backup repository and %s; if it is down, set "+
		"backups.bootstrap.takeOverFrom to %[2]s; for a drill, %[4]s", model.ErrInvalid, t.Cluster, condition, drill)
}

// wasRenewed reports whether the owner's heartbeat has changed since this node first read it.
// Otherwise a forgotten test cluster would take the repository in the owner's next long outage.
func (k *heartbeatKeeper) wasRenewed(r dbhooks.Repository, t backupstore.Tenure) bool {
	first, _ := k.firstSeen.LoadOrStore(r.Repository.String()+" "+t.Cluster, t.Heartbeat)
	return t.Heartbeat.After(first.(time.Time))
}

// CheckRestore adds the backups that the repository's owner has found damaged to job.Damaged. It
// fails if another cluster has taken the repository and job.Target could select that one's data.
func CheckRestore(ctx context.Context, e dbhooks.BackupEngine, s model.State, job *dbhooks.BackupJob) error {
	t, err := readTenure(ctx, e, job.Repository)
	switch {
	case err != nil && t.Cluster == "" && !errors.Is(err, backupstore.ErrDamaged):
		return fmt.Errorf("cannot read the owner of repository %s: %w", job.Repository.Repository, err)
	case t.Cluster == "" || t.Cluster == s.Cluster:
		return nil
	}
	job.Damaged = slices.Concat(job.Damaged, t.Damaged)
	for _, b := range s.BackupSets() {
		if b.Repository != job.Repository.Repository.String() || !b.Writable || !b.HasOwned() {
			continue
		}
		// A target within the last catalog is safe: it was read while this cluster was the owner.
		if at := job.Target.Time; b.Catalog.Index(job.Target.Backup) >= 0 || !at.IsZero() && !at.After(b.Listed) {
			return nil
		}
		return model.AdviseFor(b.Second, fmt.Errorf("%w: cluster %s has taken the backup repository over, so "+
			"this restore could return its data; %s, or choose a listed backup or a time until %s",
			model.ErrInvalid, t.Cluster, backupstore.ReclaimAdvice(t.Cluster), b.Listed.UTC().Format(time.RFC3339)))
	}
	return nil
}
