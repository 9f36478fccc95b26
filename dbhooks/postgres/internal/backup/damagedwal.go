package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"ferryman/dbhooks"
	"ferryman/internal/backupstore"
)

// A listing shows only the names of segments. A verification that finds one damaged therefore
// leaves an empty object with that name beside the owner record, and listings count it as missing.

// damageFolder returns the folder of the empty objects that mark a's damaged segments.
func (j *Job) damageFolder(a *walArchive) string {
	return path.Join(j.manager.OwnerFolder(j.Repository), "damaged-"+a.Database.System())
}

var segmentName = regexp.MustCompile(`\b[0-9A-F]{24}\b`)

// recordDamagedWAL checks the segments that the log of a failed recovery mentions. The log alone
// does not tell: pgBackRest can deliver a corrupt segment, and PostgreSQL then just stops there.
func (c *RestoredCopy) recordDamagedWAL(ctx context.Context, log string) {
	a, names := c.Plan.walArchive, segmentName.FindAllString(log, -1)
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		damaged, err := c.isDamaged(ctx, a, name)
		if damaged {
			err = c.manager.withStore(c.Repository, func(store backupstore.Store) error {
				return store.Put(ctx, path.Join(c.damageFolder(a), name), strings.NewReader(""), 0)
			})
		}
		if err != nil {
			c.Notef("could not check WAL segment %s, or record that it is damaged: %v", name, err)
		}
	}
}

// dropDamagedSegments removes from a the recorded segments that have not been repaired since.
func (j *Job) dropDamagedSegments(ctx context.Context, a *walArchive) error {
	var records []backupstore.Object
	err := j.manager.withStore(j.Repository, func(store backupstore.Store) (err error) {
		records, err = store.List(ctx, j.damageFolder(a))
		return err
	})
	if err != nil {
		return fmt.Errorf("cannot read repository %s: %w", j.Repository.Repository, err)
	}
	for _, record := range records {
		name := segmentName.FindString(path.Base(record.Name))
		if name == "" {
			continue
		}
		damaged, err := j.isDamaged(ctx, a, name)
		if err != nil {
			return err
		}
		if timeline, number := a.parseSegment(name); damaged {
			a.damaged = append(a.damaged, name)
			a.segments[timeline] = slices.DeleteFunc(a.segments[timeline], func(n uint64) bool { return n == number })
		}
	}
	return nil
}

// isDamaged reports whether a lists the segment, and its content does not match its checksum.
func (j *Job) isDamaged(ctx context.Context, a *walArchive, name string) (bool, error) {
	timeline, number := a.parseSegment(name)
	if _, listed := slices.BinarySearch(a.segments[timeline], number); !listed {
		return false, nil
	}
	dir, err := j.fetchSegment(ctx, a, name)
	if errors.Is(err, dbhooks.ErrDamagedBackup) {
		return true, nil
	} else if err != nil {
		return false, err
	}
	return false, os.RemoveAll(dir)
}
