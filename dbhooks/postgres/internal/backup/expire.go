package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/model"
)

// ExpireBackups implements dbhooks.BackupEngine.
func (m *Manager) ExpireBackups(ctx context.Context, job dbhooks.BackupJob) error {
	return m.RunJob(ctx, job, func(ctx context.Context, j *Job) error { return j.expire(ctx) })
}

func (j *Job) expire(ctx context.Context) error {
	if err := j.requireOwnership(ctx); err != nil {
		return err
	}
	stanza, err := j.Tool.Info(ctx)
	if err != nil {
		return err
	}
	fulls := slices.DeleteFunc(slices.Clone(stanza.Backups), func(b pgbackrest.Backup) bool { return b.Type != "full" })
	kept := slices.IndexFunc(fulls, func(b pgbackrest.Backup) bool { return b.Label == j.Backup.ID })
	if kept < 0 {
		return fmt.Errorf("full backup %s should be retained, but is missing from the repository", j.Backup.ID)
	}
	// pgBackRest removes all WAL whose name precedes that of the oldest retained backup. If that
	// were a drill's, which has a higher timeline, all of the cluster's WAL would go.
	listed, err := j.ReadCatalog(ctx)
	if err != nil {
		return err
	}
	for _, label := range listed.basesAfter(time.Unix(fulls[kept].Timestamp.Stop, 0)) {
		full, _, _ := strings.Cut(label, "_") // an increment's label begins with that of its full backup
		if i := slices.IndexFunc(fulls, func(b pgbackrest.Backup) bool { return b.Label == full }); i >= 0 {
			kept = min(kept, i)
		}
	}
	isOwn := func(b pgbackrest.Backup) bool { return !slices.Contains(listed.strays, b.Label) }
	for kept > 0 && !isOwn(fulls[kept]) {
		kept--
	}
	var spared []pgbackrest.Backup
	for i, b := range fulls[:kept] {
		later := fulls[i+1:]
		next := slices.IndexFunc(later, isOwn)
		if !j.isExpired(b) {
			if spared = append(spared, b); slices.Contains(j.Pinned, b.Label) && isOwn(b) {
				err = j.trimPinned(ctx, stanza, b, later[next], spared)
			}
		} else if j.begin("is removing backup "+b.Label, 0); len(spared) == 0 {
			err = j.Tool.Expire(ctx, b.Label, len(later)-next)
		} else if err = j.Tool.Expire(ctx, b.Label, pgbackrest.KeepAll); err == nil && isOwn(b) {
			err = j.expireWALBetween(ctx, stanza.Databases, b, b.Archive.Start, later[next], spared)
		}
		if err != nil {
			return err
		}
	}
	return j.expireStandbyWAL(ctx)
}

func (j *Job) isExpired(b pgbackrest.Backup) bool {
	return slices.ContainsFunc(j.Expired, func(expired model.Backup) bool { return expired.ID == b.Label })
}

// trimPinned removes the expired increments of a pinned full backup, and the WAL from the end of
// the last remaining one to the next full backup.
func (j *Job) trimPinned(ctx context.Context, stanza pgbackrest.Stanza, full, next pgbackrest.Backup, spared []pgbackrest.Backup) error {
	last := full
	for _, b := range slices.Backward(stanza.Backups) { // a removal would include the later increments
		switch {
		case !strings.HasPrefix(b.Label, full.Label+"_") || last.Label != full.Label:
		case !j.isExpired(b):
			last = b
		default:
			j.begin("is removing backup "+b.Label, 0)
			if err := j.Tool.Expire(ctx, b.Label, pgbackrest.KeepAll); err != nil {
				return err
			}
		}
	}
	if last.Archive.Stop == "" {
		return nil
	}
	const after = "~" // sorts after the checksum that follows a segment's name
	return j.expireWALBetween(ctx, stanza.Databases, full, last.Archive.Stop+after, next, spared)
}

// expireWALBetween removes the WAL of a backup's database from a name to the next backup.
// pgBackRest can remove only all WAL before a backup, which the spared ones would not survive.
func (j *Job) expireWALBetween(
	ctx context.Context, databases []pgbackrest.Database, of pgbackrest.Backup, from string, next pgbackrest.Backup, spared []pgbackrest.Backup,
) error {
	to := next.Archive.Start
	i := slices.IndexFunc(databases, func(d pgbackrest.Database) bool { return d.ID == of.Database.ID })
	if i < 0 || next.Database != of.Database || from == "" || to <= from ||
		slices.ContainsFunc(spared, func(b pgbackrest.Backup) bool {
			return b.Database == of.Database && b.Archive.Stop >= from && b.Archive.Start < to
		}) {
		return nil
	}
	known, err := j.manager.knownFolders(ctx, j.Repository, databases[i])
	if err != nil {
		return err
	}
	known = maps.Clone(known)
	delete(known, from[:pgbackrest.FolderLength]) // these two are no longer complete
	delete(known, to[:pgbackrest.FolderLength])
	j.manager.folders.set(j.Repository, databases[i], known)
	return j.Tool.Archive(databases[i]).Remove(ctx, from, to, func() { j.advance(1) })
}
