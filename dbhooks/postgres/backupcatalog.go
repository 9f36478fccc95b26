package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
)

// backupCatalog is the content of a stanza.
type backupCatalog struct {
	backups []ferryman.Backup // oldest first
	spans   []span            // oldest first
	// current reports whether the last span lies on the lineage of the newest primary.
	current bool
}

// ListBackups implements dbhooks.BackupEngine. pgBackRest's own reports ignore WAL that is missing
// at a change of timeline, so the ranges are derived from the list of archived files.
func (e *Engine) ListBackups(ctx context.Context, job dbhooks.BackupJob) (out ferryman.Catalog, err error) {
	err = e.runJob(ctx, job, func(ctx context.Context, j *backupJob) error {
		c, err := j.readCatalog(ctx)
		if err != nil {
			return err
		}
		e.forgetCoveredGap(c)
		out = ferryman.Catalog{Backups: c.backups, Ranges: c.ranges(), Gap: c.gap()}
		if newest := out.Newest(); newest != nil && out.Gap == "" {
			out.Gap, err = j.describeNewTablespace(ctx, newest.ID, c.spans[len(c.spans)-1].database.System())
		}
		return err
	})
	return out, err
}

// forgetCoveredGap clears this node's warning about a gap once a later backup exists, which is all
// that the warning asks for. The catalog's ranges still show the gap.
func (e *Engine) forgetCoveredGap(c backupCatalog) {
	gap := e.archiveGap()
	if len(gap) == 0 || !c.current {
		return
	}
	s := c.spans[len(c.spans)-1]
	if s.database.System() == e.system(state{}) && s.backups[len(s.backups)-1].Archive.Start > gap[len(gap)-1] {
		_ = e.saveGap(nil) // the next listing tries again
	}
}

func (c backupCatalog) ranges() (all []ferryman.RestoreRange) {
	for _, s := range c.spans {
		if from, to, ok := s.period(); ok {
			all = append(all, ferryman.RestoreRange{From: from, To: to, Start: s.place(s.start()), End: s.place(s.lastRecord)})
		}
	}
	return all
}

// start returns the first LSN that the span, and no span of an earlier lineage, can restore.
func (s span) start() lsn { return min(max(s.backups[0].stop, s.fork), s.lastRecord) }

func (s span) place(at lsn) ferryman.Place {
	return ferryman.Place{History: names{}.history(s.database.System(), s.line.timelineAt(at)), Position: uint64(at)}
}

// gap returns why the newest backup cannot be recovered up to the end of the archive, or "".
func (c backupCatalog) gap() string {
	if len(c.backups) == 0 {
		return ""
	}
	newest := c.backups[len(c.backups)-1].ID
	if !c.current || !c.spans[len(c.spans)-1].has(newest) {
		return fmt.Sprintf("the WAL archive does not contain a continuous history from backup %s to "+
			"the current timeline", newest)
	}
	return c.spans[len(c.spans)-1].gap
}

func (j *backupJob) readCatalog(ctx context.Context) (c backupCatalog, err error) {
	j.begin("is reading the backup repository", 0)
	if err := pgbackrest.CheckVersion(ctx, j.Repository.Repository, 0); err != nil {
		return c, err
	}
	o, err := j.engine.readOwner(ctx, j.Repository)
	if err != nil {
		return c, err
	}
	stanza, err := j.tool.Info(ctx)
	if err != nil {
		return c, err
	}
	slices.SortFunc(stanza.Databases, func(x, y pgbackrest.Database) int { return cmp.Compare(x.ID, y.ID) })
	for _, d := range stanza.Databases {
		a := newArchive(d, stanza.Backups, o)
		if c.current = false; len(a.backups) == 0 {
			continue
		}
		if err := j.listArchive(ctx, a); err != nil {
			return c, err
		}
		var spans []span
		spans, c.current = a.spans()
		for i, s := range spans {
			if err := j.findEnd(ctx, &s); err != nil {
				return c, err
			}
			if len(s.backups) > 0 {
				c.spans = append(c.spans, s)
			} else if i == len(spans)-1 {
				c.current = false
			}
		}
		for _, b := range a.backups {
			c.backups = append(c.backups, ferryman.Backup{
				ID: b.Label, Incremental: b.Type != "full", Version: d.Version,
				Began: time.Unix(b.Timestamp.Start, 0).UTC(), Ended: b.ended,
				End:  ferryman.Place{History: names{}.history(d.System(), b.timeline), Position: uint64(b.stop)},
				Size: b.Info.Size, Stored: b.Info.Repository.Delta,
			})
		}
	}
	return c, nil
}

func newArchive(d pgbackrest.Database, backups []pgbackrest.Backup, o owner) *walArchive {
	a := &walArchive{database: d, segments: map[uint32][]uint64{}, histories: map[uint32]string{},
		chosen: map[uint32]time.Time{}, origins: map[uint32]string{}}
	for _, t := range o.Timelines {
		if t.System == d.System() {
			a.chosen[t.Timeline], a.origins[t.Timeline] = t.Since, t.Origin
		}
	}
	for _, b := range backups {
		if b.Database.ID != d.ID {
			continue
		}
		decoded := decodeBackup(b)
		a.backups = append(a.backups, decoded)
		// A repository that was taken over has no record of its earlier timelines.
		if _, known := a.chosen[decoded.timeline]; !known && decoded.timeline != 0 {
			a.chosen[decoded.timeline] = time.Unix(b.Timestamp.Start, 0).UTC()
		}
	}
	a.segmentSize = segmentSizeOf(a.backups)
	return a
}

// listArchive fills in the segments and the history files that a's spans depend on.
func (j *backupJob) listArchive(ctx context.Context, a *walArchive) error {
	archive := j.tool.Archive(a.database)
	archived, err := archive.List(ctx, a.addSegment)
	if err != nil {
		return err
	}
	for _, all := range a.segments {
		slices.Sort(all)
	}
	// Retention removes the WAL of old timelines, but not their entries in the owner record.
	oldest := slices.MinFunc(a.backups, func(x, y baseBackup) int { return cmp.Compare(x.timeline, y.timeline) })
	maps.DeleteFunc(a.chosen, func(timeline uint32, _ time.Time) bool {
		return timeline < oldest.timeline || len(a.segments[timeline]) == 0 && !slices.Contains(archived, timeline)
	})
	slices.Sort(archived)
	newest := slices.Max(append(slices.Collect(maps.Keys(a.chosen)), 0))
	for _, timeline := range archived {
		_, chosen := a.chosen[timeline]
		if !chosen && (timeline < newest || len(a.segments[timeline]) == 0) {
			continue
		}
		if a.histories[timeline], err = archive.History(ctx, timeline); err != nil {
			return err
		}
		// A recovery reads only the history file of its last timeline, so descendants stay usable.
		if want := a.origins[timeline]; want != "" && want != originOf(parseBranches(a.histories[timeline])) {
			delete(a.chosen, timeline)
			a.overwritten = timeline
			continue
		}
		// The cluster may have been lost before it recorded its last promotion.
		if !chosen && a.continues(timeline, newest) {
			a.chosen[timeline], newest = time.Time{}, timeline
		}
	}
	if err := j.dropForeignTimelines(ctx, a); err != nil {
		return err
	}
	return j.readLastRecords(ctx, a)
}

// readLastRecords fills in a.lastRecords. A former primary can archive its last, incomplete segment
// later, and only the contents tell whether that segment has WAL that the next timeline lacks.
func (j *backupJob) readLastRecords(ctx context.Context, a *walArchive) error {
	a.lastRecords = map[uint32]lsn{}
	for timeline := range a.chosen {
		for _, b := range parseBranches(a.histories[timeline]) {
			_, chosen := a.chosen[b.timeline]
			_, read := a.lastRecords[b.timeline]
			if !chosen || read || a.number(b.end) != a.newest(b.timeline) {
				continue
			}
			summary, err := j.summarize(ctx, span{walArchive: a, line: a.lineage(b.timeline)}, a.number(b.end))
			if err = ignore(err, dbhooks.ErrDamagedBackup); err != nil { // findEnd reports damage
				return err
			}
			a.lastRecords[b.timeline] = summary.lastRecord
		}
	}
	return nil
}

// maxSegmentsRead limits the search for the last commit of a span.
const maxSegmentsRead = 64

// findEnd reads a span's last segments for its last record and commit, and removes damaged ones.
func (j *backupJob) findEnd(ctx context.Context, s *span) error {
	first := s.number(s.backups[0].start)
	for n, read := s.last, 0; n >= first && s.lastCommit.IsZero() && read < maxSegmentsRead; n, read = n-1, read+1 {
		summary, err := j.summarize(ctx, *s, n)
		switch {
		case errors.Is(err, dbhooks.ErrDamagedBackup):
			s.last, s.lastRecord, s.gap = n-1, 0, "WAL segment "+s.name(n)+" in the archive is damaged"
		case err != nil:
			return err
		default:
			s.lastRecord, s.lastCommit = cmp.Or(s.lastRecord, summary.lastRecord), summary.lastCommit
		}
	}
	s.backups = slices.DeleteFunc(s.backups, func(b baseBackup) bool {
		return s.lastRecord == 0 || s.number(b.stop-1) > s.last
	})
	return nil
}

func (j *backupJob) summarize(ctx context.Context, s span, segment uint64) (segmentSummary, error) {
	dir, err := j.fetchSegment(ctx, s.walArchive, s.name(segment))
	if err != nil {
		return segmentSummary{}, err
	}
	defer os.RemoveAll(dir)
	return summarizeSegment(dir, s.timelineOf(s.line, segment), lsn(segment*s.segmentSize))
}

// fetchSegment copies an archived segment into a new directory, which the caller removes.
func (j *backupJob) fetchSegment(ctx context.Context, a *walArchive, name string) (dir string, err error) {
	if dir, err = os.MkdirTemp(j.tool.Dir, "wal"); err != nil {
		return "", err
	}
	if err := j.tool.Archive(a.database).Fetch(ctx, name, filepath.Join(dir, name)); err != nil {
		return "", errors.Join(err, os.RemoveAll(dir))
	}
	return dir, nil
}
