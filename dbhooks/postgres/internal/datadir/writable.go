package datadir

import (
	"fmt"
	"os"

	"ferryman/dbhooks/postgres/internal/fsutil"
)

// VolumeWarnings returns a warning for each volume that is missing or that UseVolumes would refuse.
func (d *Dir) VolumeWarnings(data string) (all []string) {
	if err := d.CheckComplete(data); err != nil {
		return []string{err.Error()}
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
		how = "add that directory to database.tablespace_dirs if it is not listed, " + how
	}
	if belongsToAnotherUser(v.Dir) {
		how = "mount its disk if that is missing, make the database's user its owner, " + how
	}
	return fmt.Sprintf("the agent has no permission to write to %s; %s", v.Dir, how)
}
