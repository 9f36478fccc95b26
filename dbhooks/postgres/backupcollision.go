package postgres

import (
	"context"
	"errors"
	"os"
	"slices"

	"ferryman/dbhooks"
)

// A promotion does not wait for a slow archive, so it can take a timeline number that a promoted
// copy has already used there. The repository then keeps the copy's WAL and rejects the cluster's.

// timelineStart is the LSN at which a timeline of a database system branched off.
type timelineStart struct {
	system   string
	timeline uint32
	at       lsn
}

// dropForeignTimelines removes from a the segments of each of the cluster's timelines that does
// not begin in the archive where the history files say.
func (j *backupJob) dropForeignTimelines(ctx context.Context, a *walArchive) error {
	for tip := range a.chosen {
		line := a.lineage(tip)
		for i, b := range line[1:] {
			start := timelineStart{a.database.System(), b.timeline, line[i].end}
			_, archived := slices.BinarySearch(a.segments[b.timeline], a.number(start.at))
			if _, known := j.engine.archivedStarts.Load(start); known || !archived {
				continue
			}
			switch found, err := j.findStart(ctx, a, start); {
			case errors.Is(err, dbhooks.ErrDamagedBackup): // a verification reports damage
			case err != nil:
				return err
			case found:
				j.engine.archivedStarts.Store(start, true)
			default:
				a.foreign = append(a.foreign, b.timeline)
				delete(a.segments, b.timeline)
			}
		}
	}
	return nil
}

// findStart reports whether the archive's WAL at start is what a promotion writes first.
func (j *backupJob) findStart(ctx context.Context, a *walArchive, start timelineStart) (bool, error) {
	const longestStart = 1024 // bytes, generously
	if a.number(start.at+longestStart) != a.number(start.at) {
		return true, nil // the records continue in the next segment, so this one cannot tell
	}
	dir, err := j.fetchSegment(ctx, a, segmentName(start.timeline, start.at, a.segmentSize))
	if err != nil {
		return false, err
	}
	defer os.RemoveAll(dir)
	l, err := openWAL(dir)
	if err != nil {
		return false, err
	}
	defer l.Close()
	for at := start.at; ; {
		if at, err = l.next(start.timeline, at); err != nil || l.record[17] != xlog {
			return false, ignore(err, errEnd)
		}
		if info := l.record[16] & 0xF0; info == endsRecovery || info == lastCheckpoint {
			return true, nil
		}
	}
}
