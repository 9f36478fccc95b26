package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/filelock"
	"ferryman/model"
)

// Lock locks the data directory, so that a start of the unit does not clean up a move that the
// agent has in progress.
func (d *Dir) Lock() (unlock func(), err error) {
	f, err := filelock.TryLock(filepath.Join(d.cfg.Dir, ".ferryman-data.lock"))
	if errors.Is(err, filelock.ErrLocked) {
		return nil, fmt.Errorf("%w: the data directory is being replaced; the agent will "+
			"start the server afterwards (%w)", model.ErrConflict, err)
	} else if err != nil {
		return nil, err
	}
	return func() { f.Close() }, nil
}

// Vacate stops the server and moves its database to spare directories. It leaves the state Torn.
func (d *Dir) Vacate(ctx context.Context, st *State, data, suffix string) (Volumes, error) {
	return d.VacateForRewind(ctx, st, data, suffix, st.Rewound)
}

// VacateForRewind is like Vacate, and sets State.Rewound together with State.Torn.
func (d *Dir) VacateForRewind(ctx context.Context, st *State, data, suffix, source string) (Volumes, error) {
	next := *st
	next.Primary, next.From = false, "" // the role belonged to the data being removed
	if err := d.ReplaceState(st, next); err != nil {
		return nil, err
	}
	if err := postmaster.StopOrKill(ctx, data); err != nil {
		return nil, err
	}
	here, err := VolumesOf(data)
	if err == nil {
		err = d.UseVolumes(here)
	}
	if err != nil {
		return nil, err
	}
	next.Torn, next.Spare, next.Rewound = true, suffix, source
	if err := d.ReplaceState(st, next); err != nil {
		return nil, err
	}
	return here, here.MoveTo(here.Spare(suffix))
}

// Install moves the database from the spare directories into the vacated volumes. It leaves the
// state Torn until the caller records the new database.
func (d *Dir) Install(st *State, here Volumes, suffix string) error {
	next := *st
	next.Torn, next.Spare = true, suffix
	if err := d.ReplaceState(st, next); err != nil {
		return err
	}
	made := here.Spare(suffix)
	err := moveEntries(made.Data(), here.Data(), func(name string) bool {
		own := fsutil.Exists(filepath.Join(here.Data(), name)) && !(st.Stock && IsInitdbFile(name))
		return !own && name != lostAndFound && belongsToHost(filepath.Join(made.Data(), name))
	})
	if err == nil {
		err = made.MoveTo(here)
	}
	if err == nil {
		d.RecordLeftoverTargets(here.Data())
		err = d.saveTablespaces(tablespaceRecord{})
	}
	return err
}

// InitdbFiles lists the configuration files that initdb writes.
var InitdbFiles = []string{"postgresql.conf", "pg_hba.conf", "pg_ident.conf"}

// IsInitdbFile reports whether name is one of InitdbFiles or its saved original.
func IsInitdbFile(name string) bool {
	return slices.Contains(InitdbFiles, strings.TrimSuffix(name, OwnerSuffix))
}

// ClearTorn moves away the remains of an unfinished rewind or move, so that they are never started.
func (d *Dir) ClearTorn(ctx context.Context, st *State, data string) error {
	unlock, err := d.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	suffix := st.Spare
	// Preserve the remains: copy directories get deleted, and an operator may have put data here.
	if !strings.HasPrefix(suffix, AsidePrefix) && suffix != DeltaSuffix {
		suffix = NewSuffix(AsidePrefix)
	}
	here, err := d.Vacate(ctx, st, data, suffix)
	if err == nil && st.Rewound != "" && suffix != DeltaSuffix {
		err = MarkHalfRewound(here.Spare(suffix).Data())
	}
	if err != nil {
		return err
	}
	return d.forgetTorn(st)
}

// forgetTorn records that the data directory has no database.
func (d *Dir) forgetTorn(st *State) error {
	next := *st
	next.Torn, next.Spare, next.Rewound, next.System = false, "", "", ""
	return d.ReplaceState(st, next)
}

// MarkHalfRewound renames pg_control, so that nobody can start partly rewound data.
func MarkHalfRewound(data string) error {
	control := filepath.Join(data, "global", "pg_control")
	err := fsutil.Ignore(atomicfile.Rename(control, control+".half-rewound"), fs.ErrNotExist)
	_ = MarkExpendable(data) // the disk may be full; the data then stay until an operator removes them
	return err
}

// OwnerSuffix is appended to the name of the host's own pg_hba.conf while database.access replaces
// it.
const OwnerSuffix = ".before-ferryman"
