package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/agent/rpc"
	"ferryman/agent/runner"
	"ferryman/dbhooks"
	"ferryman/dbhooks/nativebackup"
	"ferryman/internal/backupstore"
	"ferryman/model"
)

// repository returns the repository of a backup step, and whether the cluster should take ownership
// of it. The settings come from the desired state, which this node has verified, and not from the
// step.
func (n *node) repository(args model.BackupArgs) (r dbhooks.Repository, takeOver bool, err error) {
	s := n.group.State()
	b := s.BackupSet(args.Second)
	if b == nil || args.Repository != "" && b.Policy.Repository.String() != args.Repository {
		return r, false, fmt.Errorf("%w: the backup repository has changed since this backup or restore "+
			"was scheduled", model.ErrConflict)
	}
	source := b.Policy.Repository
	if from := b.Policy.Bootstrap; args.Bootstrap && from != nil && from.Repository != nil {
		source = *from.Repository
	}
	takeOver = args.Bootstrap && b.Writable && source.String() == args.Repository || b.TakeOver
	return dbhooks.NewRepository(source, s.Cluster, n.cfg.Backups.SecretsDir), takeOver, nil
}

// repositoryChecker is implemented by a dbhooks.BackupEngine that can test a repository without
// changing it, even while one of its other methods runs.
type repositoryChecker interface {
	CheckRepository(context.Context, dbhooks.Repository) error
}

// repositoryChecker returns nil if none of this node's services can test a repository.
func (n *node) repositoryChecker() repositoryChecker {
	for _, svc := range n.services {
		if checker, ok := svc.Backups.(repositoryChecker); ok {
			return checker
		}
	}
	return nil
}

// checkRepository tests whether this node could write backups to req.Repository. A failed test is
// returned in result.Blockers.
func (n *node) checkRepository(ctx context.Context, req rpc.PreflightRequest) (result model.Result, _ error) {
	s, r := n.group.State(), *req.Repository
	if !filepath.IsLocal("./" + r.Secrets) {
		return result, fmt.Errorf("%w: %q is not a directory of secrets", model.ErrInvalid, r.Secrets)
	}
	if err := n.trust.CheckRepository(s, r, req.Envelope); err != nil {
		return result, err
	}
	checker := n.repositoryChecker()
	if checker == nil {
		return result, fmt.Errorf("%w: this node's engine cannot test a backup repository", model.ErrRefused)
	}
	err := checker.CheckRepository(ctx, dbhooks.NewRepository(r, s.Cluster, n.cfg.Backups.SecretsDir))
	if err == nil {
		err = checkProbe(req)
	}
	if err != nil {
		result.Blockers = []string{strings.ReplaceAll(err.Error(), "\n", "; ")}
		result.Backup = &model.BackupResult{Invalid: errors.Is(err, backupstore.ErrNotOwner)} // as in OpBackupPrepare
	}
	return result, ctx.Err()
}

// Copier restores a copy of a database into a directory, outside the agent.
type Copier struct {
	engine  dbhooks.Engine
	backups dbhooks.BackupEngine
	job     dbhooks.BackupJob
	state   *model.State // what the cluster expects of the repository
}

// CopySource is the repository that a Copier reads. The zero value is the cluster's first one.
type CopySource struct {
	Second bool
	// Other is a repository that the desired state need not name. Its Name defaults to the
	// cluster's, and its secrets are in this host's directory.
	Other *model.Repository
}

// NewCopier returns a Copier for service db of the cluster that local describes. The caller must
// call Plan before Restore, and close the Copier.
func NewCopier(
	ctx context.Context, cfg config.Config, db config.Database, local rpc.LocalReport, from CopySource,
) (_ *Copier, err error) {
	status, _ := local.Status.Service(db.Slot)
	job := dbhooks.BackupJob{Parameters: status.Selected.Parameters}
	var repository model.Repository
	state := local.State
	switch own := local.State.BackupSet(from.Second); {
	case from.Other != nil:
		repository, state = *from.Other, model.State{}
		repository.Name = cmp.Or(repository.Name, model.ClusterName(local.State.Cluster))
	case own == nil:
		return nil, fmt.Errorf("%w: backups are not configured", model.ErrRefused)
	default:
		repository, job.Second, job.Damaged = own.Policy.Repository, own.Second, own.Damaged
	}
	job.Repository = dbhooks.NewRepository(repository, local.State.Cluster, cfg.Backups.SecretsDir)
	service, err := database.NewService(ctx, cfg, db)
	if err != nil {
		return nil, err
	}
	c := &Copier{service.Engine, nativebackup.For(service.Engine, db.Engine, database.BackupWorkDir(cfg, db)), job, &state}
	if c.backups == nil {
		err = fmt.Errorf("backups are %w by the engine of service %s", model.ErrUnsupported, db.Slot)
	} else {
		c.job.Home, err = database.Home(db)
	}
	if err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

// Catalog reads the repository. progress and note may be nil, and may be called concurrently, here
// as in the other methods.
func (c *Copier) Catalog(ctx context.Context, progress func(model.Work), note func(string)) (model.Catalog, error) {
	job := c.job
	job.Progress, job.Note = progress, note
	return c.backups.ListBackups(ctx, job)
}

// Plan reads the repository and chooses the backup for a restore to target.
func (c *Copier) Plan(
	ctx context.Context, target model.RestoreTarget, progress func(model.Work), note func(string),
) error {
	job := c.job
	job.Progress, job.Note, job.Target, job.Reach = progress, note, target, model.Place{}
	if err := CheckRestore(ctx, c.backups, *c.state, &job); err != nil {
		return err
	}
	job, err := runner.PlanRestore(ctx, c.backups, job, target)
	if err == nil {
		c.job = job
	}
	return err
}

// Backup returns the backup from which the restore starts.
func (c *Copier) Backup() model.Backup { return c.job.Backup }

// Restore restores into the empty directory dir. The copy loses all outlets but keep.
func (c *Copier) Restore(
	ctx context.Context, dir string, keep []model.Outlet, progress func(model.Work), note func(string),
) (model.RestorePoint, error) {
	job := c.job
	job.Dir, job.Keep, job.Progress, job.Note = dir, keep, progress, note
	point, err := c.backups.RestoreBackup(ctx, job)
	point.Backup = cmp.Or(point.Backup, job.Backup.ID)
	return point, err
}

// Close releases the engine's connections.
func (c *Copier) Close() error { return database.CloseEngine(c.engine) }
