package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/postgres/internal/fsutil"
)

// cloneCheckEvery is how long a passed check is valid, unless a restore is waiting for it.
const cloneCheckEvery = 30 * time.Second

// CloneCheck finds out in advance whether this host's volumes could hold a clone.
type CloneCheck struct {
	needs locked.Value[string]
	last  locked.Value[cloneResult]
}

type cloneResult struct {
	needs, problem string
	at             time.Time
}

// Require adds the tablespaces of a future source, from ListTablespaces, to the following checks.
func (c *CloneCheck) Require(needs string) { c.needs.Store(needs) }

// Run repeats the check if it is due. It can hang on a directory that the server does not use.
func (c *CloneCheck) Run(data string, now time.Time) {
	needs, last := c.needs.Load(), c.last.Load()
	if needs != "" || last.problem != "" || last.needs != "" || now.Sub(last.at) >= cloneCheckEvery {
		c.last.Store(cloneResult{needs, whyCloneWouldFail(data, needs), now})
	}
}

// Result returns the tablespaces that the last check included, and why it failed or "".
func (c *CloneCheck) Result() (needs, problem string) {
	last := c.last.Load()
	return last.needs, last.problem
}

// ListTablespaces returns the link and the directory of each tablespace, one pair per line.
func (vs Volumes) ListTablespaces() (list string) {
	for _, v := range vs {
		if v.OID() != "" {
			list += v.Link + " " + instanceDir.ReplaceAllString(v.Dir, "") + "\n"
		}
	}
	return list
}

// whyCloneWouldFail makes the checks of UseVolumes without creating anything.
func whyCloneWouldFail(data, needs string) string {
	all, err := VolumesOf(data)
	if err != nil {
		return err.Error()
	}
	for line := range strings.Lines(needs) {
		link, dir, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		if all.DirOf(link) == "" { // otherwise it keeps its location on this host
			all = append(all, Volume{link, dir})
		}
	}
	if err := all.CheckMounted(); err != nil {
		return err.Error()
	}
	var reasons []string
	for _, v := range all {
		if !mayCreate(v.Dir) {
			reasons = append(reasons, v.describeUnwritable())
		}
	}
	return strings.Join(reasons, "; ")
}

// mayCreate reports whether dir is writable or, if it is missing, could be created.
func mayCreate(dir string) bool {
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir) {
		return mayCreate(filepath.Dir(dir))
	}
	return fsutil.MayWrite(dir)
}
