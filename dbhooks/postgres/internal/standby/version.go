package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/backup"
	"ferryman/dbhooks/postgres/internal/wal"
)

// describeOtherVersion says what a standby cluster needs once its source has the given major
// version, or returns "" if the local data have that version too.
func (m *Manager) describeOtherVersion(major int) string {
	if own := m.data.Major(); own == "" || own == strconv.Itoa(major) {
		return ""
	}
	return fmt.Sprintf("the source cluster now runs PostgreSQL %d; to follow it, set database.version to a release "+
		"of that major version", major)
}

// SourceMajor returns the major version of the data that a clone would copy now.
func (m *Manager) SourceMajor(ctx context.Context, remote dbhooks.StandbySource) (major int, err error) {
	found := m.survey(ctx, dbhooks.StandbySource{Addresses: remote.Addresses}, wal.Lineage{})
	if found.major > 0 {
		return found.major, nil
	}
	if remote.Repository == nil {
		return 0, errors.New(found.describeProblems())
	}
	err = m.backups.RunJob(ctx, dbhooks.BackupJob{Repository: *remote.Repository}, func(ctx context.Context, j *backup.Job) error {
		catalog, err := j.ReadCatalog(ctx)
		if err != nil || !catalog.Current {
			return cmp.Or(err, fmt.Errorf("repository %s has no backup of the source cluster's current timeline yet",
				j.Repository.Repository))
		}
		major = catalog.Spans[len(catalog.Spans)-1].Database.Major()
		return nil
	})
	return major, err
}
