package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"ferryman/dbhooks/ndb/internal/datanode"
	"ferryman/dbhooks/ndb/internal/mgm"
)

// restoreQuotas creates those of the backup's quotas that the cluster lacks. It runs after the
// load, which they would slow down or stop. RonDB refuses quotas that exceed the cluster's
// capacity; that leaves a note, because the rows are worth more.
func (l *load) restoreQuotas(ctx context.Context) error {
	if len(l.files.Quotas) == 0 || l.record.Failure != "" || l.record.Partial {
		return nil
	}
	existing, err := l.client.Quotas(ctx)
	if err != nil {
		return fmt.Errorf("cannot list the cluster's quotas: %w", err)
	}
	for _, q := range l.files.Quotas {
		if slices.ContainsFunc(existing, func(e mgm.Quota) bool { return e.User == q.User && e.Name == q.Name }) {
			continue
		}
		err := l.client.SetQuota(ctx, q)
		if _, refused := errors.AsType[*mgm.Error](err); refused && !errors.Is(err, mgm.ErrBusy) {
			err = l.addNote(fmt.Sprintf("the restore could not set %s to %v (%v); set it with ndb_mgm", q, q.Limits, err))
		}
		if err != nil {
			return fmt.Errorf("cannot restore %s: %w", q, err)
		}
	}
	return nil
}

// addNote adds to the warnings that the data node reports until an operator has seen them.
func (l loader) addNote(text string) error {
	var notes []string
	if err := l.ReadRecord(datanode.RestoreNotesFile, &notes); err != nil || slices.Contains(notes, text) {
		return err
	}
	return l.WriteRecord(datanode.RestoreNotesFile, append(notes, text))
}
