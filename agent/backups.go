package agent

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"ferryman/dbhooks"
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

// checkRepository tests whether this node could write backups to r. A failed test is returned in
// result.Blockers.
func (n *node) checkRepository(ctx context.Context, r model.Repository, envelope []byte) (result model.Result, _ error) {
	s := n.group.State()
	if !filepath.IsLocal("./" + r.Secrets) {
		return result, fmt.Errorf("%w: %q is not a directory of secrets", model.ErrInvalid, r.Secrets)
	}
	if err := n.trust.CheckRepository(s, r, envelope); err != nil {
		return result, err
	}
	for _, svc := range n.services {
		if checker, ok := svc.Backups.(repositoryChecker); ok {
			err := checker.CheckRepository(ctx, dbhooks.NewRepository(r, s.Cluster, n.cfg.Backups.SecretsDir))
			if err != nil {
				result.Blockers = []string{strings.ReplaceAll(err.Error(), "\n", "; ")}
			}
			return result, ctx.Err()
		}
	}
	return result, fmt.Errorf("%w: this node's engine cannot test a backup repository", model.ErrRefused)
}
