package datadir

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/hostfs"
)

// DeltaSuffix is the suffix of the spare directories in which a backup is restored over whatever
// is there: an interrupted copy, or data that were given up. A copy "in place" is thus never in the
// data directory, where it could be started or backed up.
const DeltaSuffix = ".delta"

// ExpendableName is a file in data that can serve no purpose but to shorten a copy. A start of
// the server removes it.
const ExpendableName = "ferryman-expendable"

// MarkExpendable lets a copy that has no other room overwrite data once they have been preserved.
func MarkExpendable(data string) error {
	return atomicfile.Write(filepath.Join(data, ExpendableName), nil, 0o600)
}

// DeltaDirs returns the existing directories with DeltaSuffix.
func (d *Dir) DeltaDirs(data string) []string {
	return slices.DeleteFunc(d.Spares(data, DeltaSuffix), func(dir string) bool { return !strings.HasSuffix(dir, DeltaSuffix) })
}

// RemoveDelta removes the DeltaDirs, except for those of keep.
func (d *Dir) RemoveDelta(ctx context.Context, data string, keep Volumes) (err error) {
	for _, dir := range d.DeltaDirs(data) {
		if fsutil.HasAny(dir, "postmaster.pid") { // a restore's server can outlive its agent
			err = errors.Join(err, postmaster.StopOrKill(ctx, dir))
		}
		if !slices.ContainsFunc(keep, func(v Volume) bool { return v.Dir == dir }) {
			err = errors.Join(err, os.RemoveAll(dir))
		}
	}
	return err
}

// abandonedAfter is how long an interrupted copy waits for its next attempt on a node in service.
const abandonedAfter = time.Hour

// RemoveAbandonedDelta removes the DeltaDirs of a server that has been found in service for
// abandonedAfter, as after a cancelled reinit. Only Tend may call it.
func (d *Dir) RemoveAbandonedDelta(ctx context.Context, data string) error {
	if len(d.DeltaDirs(data)) == 0 || !d.Operations.TryLock() {
		d.deltaSeen = time.Time{}
		return nil
	}
	d.Operations.Unlock()
	if d.deltaSeen = cmp.Or(d.deltaSeen, time.Now()); time.Since(d.deltaSeen) < abandonedAfter {
		return nil
	}
	return d.RemoveDelta(ctx, data, nil)
}

// KnownVolumes is like VolumesOf, but includes the tablespaces of the data that were given up.
func (d *Dir) KnownVolumes(data string) (all Volumes, givenUp bool, err error) {
	if all, err = VolumesOf(data); err != nil || len(all.WithoutTablespaces()) < len(all) {
		return all, false, err
	}
	former, _ := VolumesOf(all.Spare(DeltaSuffix).Data()) // a copy can do without them
	for _, v := range former {
		if v.OID() != "" {
			all, givenUp = append(all, Volume{v.Link, SpareOrigin(v.Dir, DeltaSuffix)}), true
		}
	}
	return all, givenUp, nil
}

// GiveUp stops the server, and makes its data the DeltaDirs. The node then has no database.
func (d *Dir) GiveUp(ctx context.Context, st *State, data string) error {
	unlock, err := d.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	if err := d.RemoveDelta(ctx, data, nil); err != nil {
		return err
	}
	if _, err := d.Vacate(ctx, st, data, DeltaSuffix); err != nil {
		return err
	}
	return d.forgetTorn(st)
}

// ReuseExpendable makes the newest preserved data that are marked as expendable the DeltaDirs, if
// there are none yet and they are of the given major version. It removes all others, and returns
// the paths that all of them had.
func (d *Dir) ReuseExpendable(data, major string) (paths []string, err error) {
	for _, dir := range slices.Backward(d.Spares(data, AsidePrefix)) {
		if !fsutil.HasAny(dir, ExpendableName) {
			continue
		}
		suffix := dir[strings.LastIndex(dir, AsidePrefix):]
		version, _ := os.ReadFile(filepath.Join(dir, "PG_VERSION")) // without it, nothing can be reused
		from, err := VolumesOf(dir)
		if err == nil && strings.TrimSpace(string(version)) == major && len(d.DeltaDirs(data)) == 0 {
			to := slices.Clone(from)
			for i := range to {
				to[i].Dir = strings.TrimSuffix(to[i].Dir, suffix) + DeltaSuffix
			}
			err = from.MoveTo(to)
		}
		// The directory with the mark goes last, so that an interrupted removal is finished.
		for _, part := range append(slices.DeleteFunc(d.Spares(data, suffix), func(p string) bool { return p == dir }), dir) {
			if err == nil {
				err = os.RemoveAll(part)
			}
		}
		if paths = append(paths, dir); err != nil {
			return paths, err
		}
	}
	return paths, nil
}

// HasUnloggedRows reports whether the stopped primary in data has rows in unlogged tables, or may
// have. Only a table has an empty init fork.
func HasUnloggedRows(data string) bool {
	for _, pattern := range []string{"base/*/*_init", TablespaceLinks + "/*/*/*/*_init"} {
		forks, err := hostfs.Glob(data, pattern)
		if err != nil || slices.ContainsFunc(forks, func(fork string) bool {
			return files.SizeOf(fork) == 0 && files.SizeOf(strings.TrimSuffix(fork, "_init")) > 0
		}) {
			return true
		}
	}
	return false
}
