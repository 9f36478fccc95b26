package agent

import (
	"cmp"
	"context"
	"fmt"

	"ferryman"
	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/agent/runner"
	"ferryman/dbhooks"
	"ferryman/internal/database"
	"ferryman/internal/nativebackup"
)

// repository returns the repository of a backup step, and whether the cluster is to take it over.
// The settings come from the desired state, which this node has verified, and not from the step.
func (n *node) repository(args ferryman.BackupArgs) (r dbhooks.Repository, takeOver bool, err error) {
	s := n.group.State()
	b := s.BackupSet(args.Second)
	if b == nil || args.Repository != "" && b.Policy.Repository.String() != args.Repository {
		return r, false, fmt.Errorf("%w: the backup repository has changed since this backup or restore "+
			"was scheduled", ferryman.ErrConflict)
	}
	source := b.Policy.Repository
	if from := b.Policy.Bootstrap; args.Bootstrap && from != nil && from.Repository != nil {
		source = *from.Repository
	}
	takeOver = args.Bootstrap && b.Writable && source.String() == args.Repository || b.TakeOver
	return dbhooks.NewRepository(source, s.Cluster, n.cfg.Backups.SecretsDir), takeOver, nil
}

// Copier restores a copy of a database into a directory, outside the agent.
type Copier struct {
	engine  dbhooks.Engine
	backups dbhooks.BackupEngine
	job     dbhooks.BackupJob
}

// OpenCopier reads the repository of the cluster that local describes, and prepares a restore of
// service db to target. The caller must close the Copier.
func OpenCopier(
	ctx context.Context, cfg config.Config, db config.Database, local rpc.LocalReport, target ferryman.RestoreTarget,
) (_ *Copier, err error) {
	policy := local.State.BackupPolicy()
	if policy == nil {
		return nil, fmt.Errorf("%w: backups are not configured", ferryman.ErrRefused)
	}
	service, err := database.NewService(ctx, cfg, db)
	if err != nil {
		return nil, err
	}
	c := &Copier{engine: service.Engine, backups: nativebackup.For(service.Engine, db.Engine, database.BackupWorkDir(cfg, db))}
	defer func() {
		if err != nil {
			_ = c.Close()
		}
	}()
	if c.backups == nil {
		return nil, fmt.Errorf("backups are %w by the engine of service %s", ferryman.ErrUnsupported, db.Slot)
	}
	status, _ := local.Status.Service(db.Slot)
	c.job.Repository = dbhooks.NewRepository(policy.Repository, local.State.Cluster, cfg.Backups.SecretsDir)
	c.job.Parameters = status.Selected.Parameters
	if b := local.State.Backups; b != nil {
		c.job.Damaged = b.Damaged
	}
	if c.job.Home, err = database.Home(db); err != nil {
		return nil, err
	}
	if c.job, err = runner.PlanRestore(ctx, c.backups, c.job, target); err != nil {
		return nil, err
	}
	return c, nil
}

// Backup returns the backup from which the restore starts.
func (c *Copier) Backup() ferryman.Backup { return c.job.Backup }

// Restore restores into the empty directory dir. progress and note may be called concurrently.
func (c *Copier) Restore(
	ctx context.Context, dir string, progress func(ferryman.Work), note func(string),
) (ferryman.RestorePoint, error) {
	job := c.job
	job.Dir, job.Progress, job.Note = dir, progress, note
	point, err := c.backups.RestoreBackup(ctx, job)
	point.Backup = cmp.Or(point.Backup, job.Backup.ID)
	return point, err
}

// Close releases the engine's connections.
func (c *Copier) Close() error { return database.CloseEngine(c.engine) }
