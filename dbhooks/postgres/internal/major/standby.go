package major

import (
	"context"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/datadir"
)

// checkSource replaces checkVolumes on a node of a standby cluster, which is cloned again instead
// of being converted.
func (t *trial) checkSource(ctx context.Context, remote dbhooks.StandbySource) (err error) {
	if t.plan.Here, err = datadir.VolumesOf(t.path); err != nil {
		return err
	}
	for _, v := range t.plan.Here {
		size := files.SizeOf(v.Dir)
		t.found.Space += size
		if _, free, known := datadir.FreeSpace(v.Dir); known && free < size {
			t.block("a clone beside the preserved data needs about %s on the file system of %s, but only %s is free; "+
				"free disk space", size.Human(), v.Dir, free.Human())
		}
	}
	switch major, err := t.standby.SourceMajor(ctx, remote); {
	case err != nil:
		t.block("the source cluster's version is unknown (%v); try again once it can be cloned", err)
	case major != t.plan.To.Major:
		t.block("the source cluster runs PostgreSQL %d, and a standby needs its major version; upgrade the source first", major)
	}
	return ctx.Err()
}
