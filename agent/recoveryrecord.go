package agent

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"ferryman/agent/state/recovery"
	"ferryman/dbhooks"
	"ferryman/dbhooks/nativebackup"
	"ferryman/internal/backupstore"
	"ferryman/model"
)

// This file records a recovery in the backup repositories. Former members find it there if they
// reach neither a survivor nor an api-server.

// recordRecovery writes the state's recovery, unless the repository has it or a later one.
func recordRecovery(ctx context.Context, store backupstore.Store, folder string, s model.State) error {
	if s.Recovered == nil {
		return nil
	}
	old, err := backupstore.ReadRecovery(ctx, store, folder)
	if err != nil && !errors.Is(err, backupstore.ErrDamaged) || old.Cluster == s.Cluster && !s.Recovered.At.After(old.At) {
		return err
	}
	members := slices.DeleteFunc(slices.Sorted(maps.Keys(s.Members)), func(id model.NodeID) bool { return s.Members[id].Lost })
	return backupstore.WriteRecovery(ctx, store, folder, backupstore.Recovery{Cluster: s.Cluster, At: s.Recovered.At, Members: members})
}

// FindRecovery returns the latest recovery in the repositories that respond before ctx is done, as
// it concerns the node self.
func (k *heartbeatKeeper) FindRecovery(ctx context.Context, self model.NodeID) recovery.Past {
	s := k.State()
	if k.Engine == nil || !k.Trusts(s) {
		return recovery.Past{}
	}
	sets := s.BackupSets()
	found := make(chan backupstore.Recovery, len(sets))
	var reads sync.WaitGroup
	for _, b := range sets {
		reads.Go(func() {
			err := abandonable(ctx, func() error {
				r := dbhooks.NewRepository(b.Policy.Repository, s.Cluster, k.SecretsDir)
				store, closeStore, err := nativebackup.OpenStore(r)
				if err != nil {
					return err
				}
				defer closeStore()
				record, err := backupstore.ReadRecovery(ctx, store, nativebackup.OwnerFolder(k.Engine, r))
				found <- record
				return err
			})
			if err != nil { // the heartbeat reports a lasting fault
				k.Log.Debug("cannot look for a recovery in the backup repository", "repository", b.Repository, "error", err)
			}
		})
	}
	reads.Wait()
	latest := recovery.Past{Known: s.RecoveredAt()}
	for range len(found) {
		if r := <-found; r.Cluster == s.Cluster && r.At.After(latest.At) {
			latest.At, latest.Excludes = r.At, !slices.Contains(r.Members, self)
		}
	}
	return latest
}
