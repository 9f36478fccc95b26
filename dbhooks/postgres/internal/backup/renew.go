package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/internal/backupstore"
)

// renewOlderObjects resets the age of the objects that a new backup needs and has not written, so
// that a bucket's lifecycle rule does not delete them first. pgBackRest does that only for its info
// files.
func (j *Job) renewOlderObjects(ctx context.Context, label string) error {
	stanza, err := j.Tool.Info(ctx)
	if err != nil {
		return fmt.Errorf("cannot renew the objects that backup %s needs: %w", label, err)
	}
	names := []string{j.creationTimesPath()}
	// A timeline's history file describes all of its ancestors, and later ones have newer files.
	if i := slices.IndexFunc(stanza.Backups, func(b pgbackrest.Backup) bool { return b.Label == label }); i >= 0 {
		if segment := stanza.Backups[i].Archive.Start; segmentName.MatchString(segment) {
			names = append(names, j.Tool.Archive(CurrentDatabase(stanza)).HistoryPathOf(segment))
		}
	}
	return j.manager.withStore(j.Repository, func(store backupstore.Store) error {
		err := backupstore.RenewOwner(ctx, store, j.manager.OwnerFolder(j.Repository))
		for _, name := range names {
			err = cmp.Or(err, backupstore.Renew(ctx, store, name))
		}
		return err
	})
}
