package agent

import (
	"fmt"

	"ferryman"
	"ferryman/dbhooks"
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
