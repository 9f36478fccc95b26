package backup

import (
	"context"
	"errors"
	"os"
	"slices"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/wal"
)

// A promotion does not wait for a slow archive, so it can take a timeline number that a promoted
// copy has already used there. The repository then keeps the copy's WAL and rejects the cluster's.

// timelineStart is the LSN at which a timeline of a database system branched off.
type timelineStart struct {
	repository string
	system     string
	timeline   uint32
	at         wal.LSN
}

// dropForeignTimelines removes from a the segments that another server has archived under one of
// the cluster's timeline numbers. Such a timeline does not begin at the LSN in the history file.
func (j *Job) dropForeignTimelines(ctx context.Context, a *walArchive) error {
	for tip := range a.chosen {
		line := a.lineage(tip)
		for i, b := range line[1:] {
			start := timelineStart{j.Repository.Repository.String(), a.Database.System(), b.Timeline, line[i].End}
			_, archived := slices.BinarySearch(a.segments[b.Timeline], a.number(start.at))
			if _, known := j.manager.archivedStarts.Load(start); known || !archived || b.End == start.at {
				continue
			}
			switch found, err := j.findStart(ctx, a, start); {
			case errors.Is(err, dbhooks.ErrDamagedBackup): // a verification reports damage
			case err != nil:
				return err
			case found:
				j.manager.archivedStarts.Store(start, true)
			default:
				a.foreign = append(a.foreign, b.Timeline)
				delete(a.segments, b.Timeline)
			}
		}
	}
	return nil
}

// findStart reports whether the archive's WAL at start is what a promotion writes first.
func (j *Job) findStart(ctx context.Context, a *walArchive, start timelineStart) (bool, error) {
	const longestStart = 1024 // bytes, generously
	if a.number(start.at+longestStart) != a.number(start.at) {
		return true, nil // the records continue in the next segment, so this one cannot tell
	}
	dir, err := j.fetchSegment(ctx, a, wal.SegmentName(start.timeline, start.at, a.segmentSize))
	if err != nil {
		return false, err
	}
	defer os.RemoveAll(dir)
	l, err := wal.Open(dir)
	if err != nil {
		return false, err
	}
	defer l.Close()
	return l.IsTimelineStart(start.timeline, start.at)
}
