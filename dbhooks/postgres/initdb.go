package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"ferryman"
	"ferryman/internal/atomicfile"
)

// Keys in dbhooks.Config.Extra that are passed to initdb. They have no effect on an existing
// database.
const (
	Locale    = "locale"         // C.UTF-8 when empty
	Encoding  = "encoding"       // UTF8 when empty
	Checksums = "data_checksums" // on, unless "off"
)

// access is appended to a new database's pg_hba.conf. It allows password logins from any address.
const access = `
# Added by Ferryman: clients and standbys on other hosts.
host    all             all             all                     scram-sha-256
host    replication     all             all                     scram-sha-256
`

// createPlaceholder creates an empty database, because PostgreSQL cannot run without one. It counts
// as no data until initialise, and a clone replaces it.
func (e *Engine) createPlaceholder(ctx context.Context, st *state, data string) error {
	if e.cfg.Password == "" {
		return fmt.Errorf("%w: a new database needs a password for the agents and "+
			"standbys; set database.password_file on every node", ferryman.ErrInvalid)
	}
	here, err := volumesOf(data)
	if err == nil {
		err = removeOwnFiles(data)
	}
	if err == nil {
		err = here.vacant()
	}
	if err == nil {
		err = errors.Join(os.MkdirAll(e.cfg.Dir, 0o700), e.use(here), e.sweep(data))
	}
	if err != nil {
		return err
	}
	defer e.sweep(data) // the next sweep reports any failure
	suffix := stamped(copyPrefix)
	made := here.spare(suffix)
	if err := e.initdb(ctx, made); err != nil {
		return err
	}
	c, err := readControl(made.data())
	if err != nil {
		return err
	}
	next := *st
	next.Blank, next.Initialised, next.System, next.Rewound = c.system, false, "", ""
	// An operator removed the data, which does not mean that the last copy failed.
	if st.System != "" {
		next.Spared = 0
	}
	next.Stock = st.Stock || !slices.ContainsFunc(entries(data), ofInitdb)
	// Save the state first, or the placeholder would be mistaken for a real database.
	if err := e.replace(st, next); err != nil {
		return err
	}
	if err := e.install(st, here, suffix); err != nil {
		return err
	}
	return e.replace(st, next)
}

// ownFiles matches what the agent or an exiting server writes into a directory that was wiped.
var ownFiles = regexp.MustCompile(`^(\.?ferryman-timelines\.json.*|standby\.signal|promote|` +
	interlockDir + `|postmaster\.opts)$`)

// removeOwnFiles removes those files, unless the directory holds other remains of a database.
func removeOwnFiles(data string) (err error) {
	names := slices.DeleteFunc(entries(data), func(name string) bool {
		return !ownFiles.MatchString(name)
	})
	if hasAny(data, "base", "global") {
		return nil
	}
	for _, name := range names {
		err = errors.Join(err, os.RemoveAll(filepath.Join(data, name)))
	}
	return err
}

// vacant fails if the volumes contain anything but the host's own files.
func (vs volumes) vacant() error {
	for _, v := range vs {
		for _, name := range entries(v.dir) {
			if vs.holds(v, name, "") {
				return fmt.Errorf("%w: %s contains no database but is not empty (it has %s); "+
					"move its contents elsewhere", ferryman.ErrConflict, v.dir, name)
			}
		}
	}
	return nil
}

// initdb runs initdb with explicit options, so that the result depends on neither the environment
// nor a version's defaults.
func (e *Engine) initdb(ctx context.Context, to volumes) error {
	locale := cmp.Or(e.cfg.Extra[Locale], "C.UTF-8")
	password := filepath.Join(e.cfg.Dir, ".ferryman-password")
	args := []string{"--pgdata=" + to.data(), "--no-sync", "--username=" + bootstrapRole,
		"--pwfile=" + password, "--auth=scram-sha-256", "--locale=" + locale,
		"--encoding=" + cmp.Or(e.cfg.Extra[Encoding], "UTF8")}
	const without = "--no-data-checksums" // PostgreSQL 18 and later
	if e.cfg.Extra[Checksums] != "off" {
		args = append(args, "--data-checksums")
	} else if help, _ := e.run(ctx, "initdb", "--help"); strings.Contains(help, without) {
		args = append(args, without)
	}
	if wal := to.behind(walDir); wal != "" {
		args = append(args, "--waldir="+wal)
	}
	if err := atomicfile.Write(password, []byte(e.cfg.CurrentPassword()+"\n"), 0o600); err != nil {
		return err
	}
	_, err := e.run(ctx, "initdb", args...)
	if err = errors.Join(err, os.Remove(password)); err != nil {
		return cmp.Or(e.hasLocales(ctx, locale), err)
	}
	if err := e.createAgentRole(ctx, to.data()); err != nil {
		return err
	}
	rules, err := os.OpenFile(filepath.Join(to.data(), "pg_hba.conf"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = rules.WriteString(access)
	return errors.Join(err, rules.Close())
}

// initialise turns the placeholder into the cluster's database.
func (e *Engine) initialise(ctx context.Context, st state, c *client, in info) (ferryman.Result, error) {
	switch {
	case st.Initialised && st.Epoch == 0:
	case st.Blank != in.system:
		return ferryman.Result{}, fmt.Errorf("%w: the data directory already contains a database, which was left unchanged",
			ferryman.ErrConflict)
	default:
		data, err := e.data(ctx)
		if err != nil {
			return ferryman.Result{}, err
		}
		if _, err := e.run(ctx, "initdb", "--sync-only", "--pgdata="+data); err != nil {
			return ferryman.Result{}, err
		}
		next := st
		next.Initialised, next.Blank, next.Stock = true, "", false
		if err := e.replace(&st, next); err != nil {
			return ferryman.Result{}, err
		}
	}
	return ferryman.Result{History: in.place().history(), Position: uint64(in.at)}, nil
}
