package backup

import (
	"context"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/wal"
)

// otherRepositoryTimeout limits how long a restore waits for a repository that it does not need.
const otherRepositoryTimeout = 20 * time.Second

// takenElsewhere returns the highest timeline number of a database in the cluster's repositories
// other than the job's. known is false if one could not be read, which must not prevent a restore.
func (j *Job) takenElsewhere(ctx context.Context, system string) (taken uint32, known bool) {
	cluster, err := dbhooks.ReadClusterInfo(j.manager.cfg.Dir)
	known = err == nil
	for _, r := range []*dbhooks.Repository{cluster.Backups, cluster.SecondBackups} {
		if r == nil || r.Repository.String() == j.Repository.Repository.String() {
			continue
		}
		timelines, err := j.manager.archivedTimelines(ctx, *r, system)
		if taken = slices.Max(append(timelines, taken)); err != nil {
			known = false
			j.Notef("the restored database skips %d timeline numbers, because it is unknown which ones "+
				"repository %s has: %v", wal.SpareTimelines, r.Repository, err)
		}
	}
	return taken, known
}

// archivedTimelines returns the timelines of a database that have a history file in r.
func (m *Manager) archivedTimelines(ctx context.Context, r dbhooks.Repository, system string) (all []uint32, err error) {
	ctx, cancel := context.WithTimeout(ctx, otherRepositoryTimeout)
	defer cancel()
	err = m.RunJob(ctx, dbhooks.BackupJob{Repository: r}, func(ctx context.Context, j *Job) error {
		stanza, err := j.Tool.Info(ctx)
		for _, d := range stanza.Databases { // after the undo of a major upgrade, two have the system
			if err == nil && d.System() == system {
				var some []uint32
				some, err = j.Tool.Archive(d).Histories(ctx)
				all = append(all, some...)
			}
		}
		return err
	})
	return all, err
}
