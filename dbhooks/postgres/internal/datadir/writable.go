package datadir

import (
	"fmt"
	"os"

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
	// The links are not resolved, because the agent's unit may hide their targets.
	for _, v := range append(Volumes{walVolume(data)}, tablespaces(data)...) {
		if target, err := os.Readlink(v.Dir); err == nil && !fsutil.MayWrite(v.Dir) {
			all = append(all, "this node could be neither rewound nor re-cloned: "+Volume{v.Link, target}.describeUnwritable())
		}
	}
	return all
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
