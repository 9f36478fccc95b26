package repair

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// Repository is what a clone needs of the cluster's backups.
type Repository interface {
	// RestoreClone restores into to the newest backup from which the archived WAL leads to the
	// primary. It first calls admit, and returns its error. If a backup is damaged, it tries the
	// previous one, and finally returns ErrNoBackup.
	RestoreClone(ctx context.Context, c *Clone, to datadir.Volumes, admit func(Backup) error) error
	// KeepWAL makes sure that the local data, which end at own, can be restored from the
	// repository.
	KeepWAL(ctx context.Context, own wal.Lineage, damaged []string) error
}

// Backup is a backup from which a clone could start.
type Backup struct {
	Label string
	// Size is that of its files, and Replay that of the WAL that was written since.
	Size, Replay model.Bytes
	// Check reads all of its files. With withWAL, a fault anywhere in the archive fails it too.
	Check func(ctx context.Context, withWAL bool) error
}

// ErrNoBackup means that no backup leads to the primary, or that a base backup would be faster.
var ErrNoBackup = errors.New("no backup is suitable")

// mayMakeRoom reports whether a clone that does not fit as things are could still succeed.
func (c *Clone) mayMakeRoom(data string) bool {
	return c.Args != nil || len(c.data.DeltaDirs(data)) > 0
}

// copyBackup restores the copy from the repository, continuing an interrupted one. If it returns
// neither success nor an error, there is room for a base backup instead.
func (c *Clone) copyBackup(ctx context.Context, own wal.Position) (restored bool, err error) {
	data, to := c.Volumes.Data(), c.Volumes.Spare(datadir.DeltaSuffix)
	_, tight := c.PlaceCopy(ctx, c.Needs, data, c.related)
	begun := len(c.data.DeltaDirs(data)) > 0
	optional := tight == nil && !begun
	chosenByUser := c.cfg.Extra[conf.OptionCloneCommand] != "" || c.cfg.Extra[conf.OptionCloneFrom] != ""
	if c.Args != nil && (!optional || !chosenByUser && (c.State.Spared == math.MaxUint64 || !c.lastCopyFailed(own))) {
		err = c.Repository.RestoreClone(ctx, c, to, func(b Backup) error {
			// A database can also have shrunk since its backup.
			if _, fits := c.data.Fits(c.Volumes, nil, b.Size, false); optional && (b.Replay > b.Size || b.Size > 2*c.Needs.size() || !fits) {
				return ErrNoBackup
			}
			begun, b.Size = true, max(b.Size, c.Needs.size())
			if err := errors.Join(c.log("is restoring backup "+b.Label), c.MakeRoom(ctx, b)); err != nil {
				return err
			}
			return c.stopBeforeCopy(ctx)
		})
		if err == nil {
			c.Suffix, err = datadir.DeltaSuffix, c.acceptRestored(ctx, c.Primary, data, to)
		}
		switch {
		case err == nil:
			next := c.State
			next.Spared = math.MaxUint64
			return true, c.data.ReplaceState(&c.State, next)
		case ctx.Err() != nil, begun && !errors.Is(err, ErrNoBackup): // the next attempt continues
			return false, err
		case err != ErrNoBackup:
			c.failures = append(c.failures, "the backup repository was not used: "+strings.Join(strings.Fields(err.Error()), " "))
		}
	}
	if optional && !begun {
		return false, nil
	}
	err = c.data.RemoveDelta(ctx, data, nil)
	if err == nil && c.Args != nil && tight != nil {
		err = errors.Join(c.reuseExpendable(ctx), c.data.RemoveDelta(ctx, data, nil))
	}
	if err == nil {
		_, err = c.PlaceCopy(ctx, c.Needs, data, c.related)
	}
	if errors.Is(err, dbhooks.ErrNoRoom) && c.Args != nil {
		err = fmt.Errorf("%w for a second copy, and the old data are overwritten only if a backup can replace them%s; "+
			"run `ferryman backups create`, or free disk space", dbhooks.ErrNoRoom, c.describeFailures())
	}
	return false, err
}

func (c *Clone) reuseExpendable(ctx context.Context) error {
	paths, err := c.data.ReuseExpendable(c.Volumes.Data(), c.Needs.Major)
	for _, path := range paths {
		report.Note(ctx, "gave up the unusable data in %s, because there was no room for a second copy", path)
	}
	return err
}

// configurationQuery returns the configuration files and keys in a data directory, by path.
const configurationQuery = `select coalesce(json_object_agg(path, encode(pg_read_binary_file(path), 'base64')), '{}') from (
	select name from pg_ls_dir('.') name where name ~ '\.(conf|crt|cer|key|pem|crl|keytab)($|\.)'
	union all select dir || '/' || name from unnest('{conf.d,certs,ssl,tls}'::text[]) dir, pg_ls_dir(dir, true, false) name
	) files (path) where not (pg_stat_file(path, true)).isdir`

// updateFrom gives a restored copy what the WAL does not contain, and a base backup would: the
// primary's current configuration files and timeline history.
func (c *Clone) updateFrom(ctx context.Context, primary *session.Source) error {
	to := c.Volumes.Spare(c.Suffix)
	var contents map[string][]byte
	if err := primary.Query(ctx, configurationQuery, &contents); err != nil {
		return fmt.Errorf("cannot read the configuration files of %s: %w", primary.Addr, err)
	}
	for name, content := range contents {
		path := filepath.Join(to.Data(), filepath.Clean("/"+name))
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), atomicfile.Write(path, content, 0o600)); err != nil {
			return err
		}
	}
	begins, _, err := control.BackupStart(to.Data(), primary.Lineage.Names)
	if err != nil {
		return err
	}
	// Without the history, recovery would follow the backup's timeline beyond the primary's fork.
	return errors.Join(primary.CopyHistories(ctx, to.Data(), begins.Timeline), c.settings.DisableInvalidSettings(ctx, to.Data()), c.Seal())
}
