package agent

import (
	"fmt"

	"ferryman"
	"ferryman/dbhooks"
)

// repository returns the repository of a backup step, and whether a restore from it takes it over.
// The settings come from the desired state, which this node has verified, and not from the step.
func (n *node) repository(args ferryman.BackupArgs) (r dbhooks.Repository, takeOver bool, err error) {
	s := n.group.State()
	policy := s.BackupPolicy()
	if policy == nil || policy.Repository.String() != args.Repository {
		return r, false, fmt.Errorf("%w: the backup repository has changed since the step was planned", ferryman.ErrConflict)
	}
	source := policy.Repository
	if from := policy.Bootstrap; args.Bootstrap && from != nil && from.Repository != nil {
		source = *from.Repository
	}
	takeOver = args.Bootstrap && s.WritesBackups() && source.String() == args.Repository
	return dbhooks.NewRepository(source, s.Cluster, n.cfg.Backups.SecretsDir), takeOver, nil
}
