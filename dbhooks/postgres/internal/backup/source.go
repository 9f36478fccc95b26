package backup

import (
	"context"
	"fmt"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/fsutil"
)

// sourceName is the record of the repository from which the node last followed another cluster.
const sourceName = "ferryman-source-repository"

// RememberSource records that r has the archive of a standby cluster's source. If r is empty later,
// its storage is missing.
func (m *Manager) RememberSource(r dbhooks.Repository) error {
	return fsutil.SaveRecord(m.cfg.Dir, sourceName, r.Repository.String())
}

func (m *Manager) wasSource(r dbhooks.Repository) bool {
	return fsutil.LoadRecord[string](m.cfg.Dir, sourceName) == r.Repository.String()
}

// CheckNotEmptied fails if the job's repository had the source's archive, and now has none.
func (j *Job) CheckNotEmptied(ctx context.Context) error {
	if !j.manager.wasSource(j.Repository) {
		return nil
	}
	stanza, err := j.Tool.Info(ctx)
	if err == nil && len(stanza.Databases) == 0 {
		err = fmt.Errorf("repository %s is empty, although it had the source cluster's archive; mount its "+
			"storage again", j.Repository.Repository)
	}
	return err
}
