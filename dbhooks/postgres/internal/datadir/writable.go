package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks/postgres/internal/fsutil"
)

// VolumeWarnings returns a warning for each linked volume that is empty, or that UseVolumes would
// refuse. An empty tablespace is not treated as damage: it may be for temporary files only.
func VolumeWarnings(data string) (all []string) {
	if err := CheckMounted(data); err != nil {
		return []string{err.Error()}
	}
	for _, v := range tablespaces(data) {
		if _, err := os.ReadDir(v.Dir); err == nil && !hasDatabaseFiles(v.Dir) {
			all = append(all, "the tablespace "+v.Dir+" has lost its files; mount its disk, or "+
				"re-clone this node with `ferryman reinit` (after a switchover if it is the primary)")
		}
	}
	for _, v := range unwritableLinks(data) {
		all = append(all, "this node could be neither rewound nor re-cloned: "+v.describeUnwritable())
	}
	return all
}

// unwritableLinks follows each link only one level, because the agent's unit may hide its target.
func unwritableLinks(data string) (all Volumes) {
	for _, v := range append(Volumes{walVolume(data)}, tablespaces(data)...) {
		if target, err := os.Readlink(v.Dir); err == nil && !fsutil.MayWrite(v.Dir) {
			all = append(all, Volume{v.Link, target})
		}
	}
	return all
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

// WhyCloneWouldFail returns why UseVolumes would refuse to replace data with a clone, or "". needed
// is empty, or the result of ListTablespaces for the clone's source. It creates nothing.
func WhyCloneWouldFail(data, needed string) string {
	// A clone has nothing to preserve in a volume that is gone.
	unwritable := slices.DeleteFunc(unwritableLinks(data), func(v Volume) bool { return !v.isLinkedFrom(data) })
	added := Volumes{{Dir: data}}
	for line := range strings.Lines(needed) {
		link, dir, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		if v := (Volume{link, dir}); !v.isLinkedFrom(data) { // otherwise it keeps its location here
			if added = append(added, v); !mayCreate(dir) {
				unwritable = append(unwritable, v)
			}
		}
	}
	if len(added) > 1 {
		if err := added.CheckMounted(); err != nil {
			return err.Error()
		}
	}
	var reasons []string
	for _, v := range unwritable {
		reasons = append(reasons, v.describeUnwritable())
	}
	return strings.Join(reasons, "; ")
}

// isLinkedFrom reports whether data has v's link, and that link leads to a directory.
func (v Volume) isLinkedFrom(data string) bool {
	_, err := os.Stat(filepath.Join(data, v.Link))
	return err == nil
}

// mayCreate reports whether dir is writable or, if it is missing, could be created.
func mayCreate(dir string) bool {
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir) {
		return mayCreate(filepath.Dir(dir))
	}
	return fsutil.MayWrite(dir)
}

func (v Volume) describeUnwritable() string {
	how := "run `sudo ferryman setup` and restart the agent"
	if v.OID() != "" {
		how = "add that directory to database.tablespace_dirs, " + how
	}
	if belongsToAnotherUser(v.Dir) {
		how = "mount its disk if that is missing, make the database's user its owner, " + how
	}
	return fmt.Sprintf("the agent has no permission to write to %s; %s", v.Dir, how)
}
