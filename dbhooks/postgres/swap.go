package postgres

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"ferryman"
)

// lockData locks the data directory, so that a start of the unit does not clean up a move that the
// agent has in progress.
func (e *Engine) lockData() (unlock func(), err error) {
	path := filepath.Join(e.cfg.Dir, ".ferryman-data.lock")
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("%w: the data directory is being replaced; the agent will "+
			"start the server afterwards (%w)",
			ferryman.ErrConflict, err)
	}
	return func() {
		_ = syscall.Flock(int(f.Fd()), syscall.LOCK_UN) // a child that was just forked shares it
		f.Close()
	}, nil
}

// vacate stops the server and moves its database to spare directories. It leaves the state Torn.
func (e *Engine) vacate(ctx context.Context, st *state, data, suffix string) (volumes, error) {
	next := *st
	next.Primary, next.From = false, "" // the role belonged to the data being removed
	if err := e.replace(st, next); err != nil {
		return nil, err
	}
	if err := e.shut(ctx, data); err != nil {
		return nil, err
	}
	here, err := volumesOf(data)
	if err == nil {
		err = e.use(here)
	}
	if err != nil {
		return nil, err
	}
	next.Torn, next.Spare = true, suffix
	if err := e.replace(st, next); err != nil {
		return nil, err
	}
	return here, here.moveTo(here.spare(suffix))
}

// install moves the database from the spare directories into the vacated volumes. It leaves the
// state Torn until the caller records the new database.
func (e *Engine) install(st *state, here volumes, suffix string) error {
	next := *st
	next.Torn, next.Spare = true, suffix
	if err := e.replace(st, next); err != nil {
		return err
	}
	made := here.spare(suffix)
	err := moveEntries(made.data(), here.data(), func(name string) bool {
		own := exists(filepath.Join(here.data(), name)) && !(st.Stock && ofInitdb(name))
		return !own && name != lostAndFound && ofHost(filepath.Join(made.data(), name))
	})
	if err == nil {
		err = made.moveTo(here)
	}
	if err == nil {
		e.recordLeftoverTargets(here.data())
	}
	return err
}

// stock lists the configuration files that initdb writes.
var stock = []string{"postgresql.conf", "pg_hba.conf", "pg_ident.conf"}

func ofInitdb(name string) bool {
	return slices.Contains(stock, strings.TrimSuffix(name, ownerSuffix))
}

// clear moves away the remains of an unfinished rewind or move, so that they are never started.
func (e *Engine) clear(ctx context.Context, st *state, data string) error {
	unlock, err := e.lockData()
	if err != nil {
		return err
	}
	defer unlock()
	suffix := st.Spare
	// Preserve the remains: copy directories get deleted, and an operator may have put data here.
	if !strings.HasPrefix(suffix, asidePrefix) {
		suffix = stamped(asidePrefix)
	}
	here, err := e.vacate(ctx, st, data, suffix)
	if err == nil && st.Rewound != "" {
		err = markHalfRewound(here.spare(suffix).data())
	}
	if err != nil {
		return err
	}
	next := *st
	next.Torn, next.Spare, next.Rewound, next.System = false, "", "", ""
	return e.replace(st, next)
}

// markHalfRewound renames pg_control, so that nobody can start partly rewound data.
func markHalfRewound(data string) error {
	control := filepath.Join(data, "global", "pg_control")
	return ignore(os.Rename(control, control+".half-rewound"), fs.ErrNotExist)
}
