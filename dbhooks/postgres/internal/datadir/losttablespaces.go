package datadir

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks/postgres/internal/fsutil"
)

// PostgreSQL starts with an empty tablespace, and its replay creates the pages that it touches. The
// tables then silently lack all others. An empty tablespace is normal, though, if it is only for
// temporary files, so the agent records which ones have tables.

// populatedName is the file that lists the OIDs of the tablespaces that have tables or indexes.
const populatedName = "ferryman-tablespaces.json"

// RecordTablespaces notes which tablespaces have tables. One that cannot be read keeps its entry.
func (d *Dir) RecordTablespaces(data string) error {
	before, now := fsutil.LoadRecord[[]string](d.cfg.Dir, populatedName), []string{}
	for _, v := range tablespaces(data) {
		if dir, _ := v.versionDir(data); dir != "" && hasRelations(dir) || dir == "" && slices.Contains(before, v.OID()) {
			now = append(now, v.OID())
		}
	}
	if slices.Equal(before, now) {
		return nil
	}
	return fsutil.SaveRecord(d.cfg.Dir, populatedName, now)
}

// checkTablespaces fails if a tablespace that had tables is empty or gone.
func (d *Dir) checkTablespaces(data string) error {
	for _, v := range tablespaces(data) {
		if dir, err := v.versionDir(data); dir != "" || err != nil ||
			!slices.Contains(fsutil.LoadRecord[[]string](d.cfg.Dir, populatedName), v.OID()) {
			continue
		}
		location, _ := os.Readlink(v.Dir)
		return fmt.Errorf("the tablespace in %s has lost its files; mount its disk and restart the agent. If the disk "+
			"is lost, run `ferryman reinit` for this node once another is the primary (see "+
			"docs/postgresql/data-directories.md)", cmp.Or(location, v.Dir))
	}
	return nil
}

// versionDir returns the directory in a tablespace that belongs to data, or "" if there is none.
func (v Volume) versionDir(data string) (string, error) {
	major, err := os.ReadFile(filepath.Join(data, "PG_VERSION"))
	if err != nil {
		return "", err
	}
	entries, err := os.ReadDir(v.Dir)
	for _, entry := range entries {
		if isVersionDir(entry.Name(), strings.TrimSpace(string(major))) {
			return filepath.Join(v.Dir, entry.Name()), nil
		}
	}
	return "", fsutil.Ignore(err, fs.ErrNotExist)
}

// hasRelations reports whether a version directory has a logged table or index. The main file of
// one has only digits in its name, and an unlogged one has an initialization fork.
func hasRelations(dir string) bool {
	return slices.ContainsFunc(fsutil.Entries(dir), func(database string) bool {
		f, err := os.Open(filepath.Join(dir, database))
		if err != nil {
			return false
		}
		defer f.Close()
		logged := func(name string) bool {
			return strings.Trim(name, "0123456789") == "" && !fsutil.HasAny(f.Name(), name+"_init")
		}
		for err == nil { // there may be millions
			var names []string
			if names, err = f.Readdirnames(64); slices.ContainsFunc(names, logged) {
				return true
			}
		}
		return false
	})
}
