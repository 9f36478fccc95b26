package backup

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

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// Catalog describes the backups and the archived WAL of a pgBackRest stanza.
type Catalog struct {
	backups []model.Backup // oldest first
	Spans   []Span         // oldest first
	// Current reports whether the last Span leads to the newest primary's timeline.
	Current bool
	// strays are the backups that a promoted copy of the cluster took. They belong to no Span.
	strays []string
}

func describeStray(label string) string {
	return "backup " + label + " is from a timeline on which the repository's owner never had a primary"
}

// ListBackups implements dbhooks.BackupEngine. pgBackRest's own reports ignore WAL that is missing
// at a change of timeline, so the ranges are derived from the list of archived files.
func (m *Manager) ListBackups(ctx context.Context, job dbhooks.BackupJob) (out model.Catalog, err error) {
	err = m.RunJob(ctx, job, func(ctx context.Context, j *Job) error {
		c, err := j.ReadCatalog(ctx)
		if err != nil {
			return err
		}
		if !job.Second {
			m.forgetCoveredGap(c)
		}
		out = model.Catalog{Backups: c.backups, Ranges: c.ranges(), Gap: c.gap()}
		if len(c.Spans) == 0 {
			return nil
		}
		return j.excludeNewTablespaces(ctx, &out, c.Spans[len(c.Spans)-1].Database.System())
	})
	return out, err
}

// forgetCoveredGap clears this node's warning about an archive gap once a later backup exists,
// which is the remedy that the warning names. The catalog's ranges still show the gap.
func (m *Manager) forgetCoveredGap(c Catalog) {
	gap := m.archive.Gap()
	if len(gap) == 0 || !c.Current {
		return
	}
	s := c.Spans[len(c.Spans)-1]
	if s.Database.System() == m.data.SystemID(datadir.State{}) &&
		s.Backups[len(s.Backups)-1].Archive.Start > gap[len(gap)-1] {
		_ = m.archive.SaveGap(nil) // the next listing tries again
	}
}

func (c Catalog) ranges() (all []model.RestoreRange) {
	for _, s := range c.Spans {
		from, to, ok := s.period()
		if !ok {
			continue
		}
		// While the source is idle, all backups of its standby represent the same point in time.
		if n := len(all); n > 0 && s.Alone && all[n-1].From.Equal(from) {
			all = all[:n-1]
		}
		all = append(all, model.RestoreRange{From: from, To: to, Start: s.place(s.start()), End: s.place(s.LastRecord)})
	}
	return all
}

// basesAfter returns, for each span, the oldest backup needed to restore the times after at. That
// can be older than the last backup before at, if a restore has abandoned that backup.
func (c Catalog) basesAfter(at time.Time) (labels []string) {
	for _, s := range c.Spans {
		if from, to, _ := s.period(); to.After(at) {
			labels = append(labels, s.lastBefore(func(b BaseBackup) bool { return !b.ended.After(at) || b.ended.Before(from) }).Label)
		}
	}
	return labels
}

// start returns the first LSN that the span can restore and that earlier lineages do not share.
func (s Span) start() wal.LSN { return min(max(s.Backups[0].stop, s.fork), s.LastRecord) }

func (s Span) place(at wal.LSN) model.Place {
	return model.Place{History: wal.TimelineNames{}.History(s.Database.System(), s.Line.timelineAt(at)),
		Position: uint64(at)}
}

// gap returns why the newest backup cannot be recovered up to the end of the archive, or "".
func (c Catalog) gap() string {
	if len(c.backups) == 0 {
		return ""
	}
	newest := c.backups[len(c.backups)-1].ID
	if slices.Contains(c.strays, newest) {
		return describeStray(newest)
	}
	if !c.Current || !c.Spans[len(c.Spans)-1].has(newest) {
		return fmt.Sprintf("the WAL archive does not contain a continuous history from backup %s to "+
			"the current timeline", newest)
	}
	return c.Spans[len(c.Spans)-1].Gap
}

// ReadCatalog lists the repository's backups and the WAL that continues them.
func (j *Job) ReadCatalog(ctx context.Context) (Catalog, error) {
	return j.ReadCatalogAfter(ctx, wal.Lineage{})
}

// ReadCatalogAfter is like ReadCatalog, but may leave out the WAL that precedes the last backup
// before own.
func (j *Job) ReadCatalogAfter(ctx context.Context, own wal.Lineage) (c Catalog, err error) {
	j.begin("is reading the backup repository", 0)
	if err := pgbackrest.CheckVersion(ctx, j.Repository.Repository, 0); err != nil {
		return c, err
	}
	o, err := j.manager.ReadOwner(ctx, j.Repository)
	if err != nil {
		return c, err
	}
	stanza, err := j.Tool.Info(ctx)
	if err = cmp.Or(err, checkPositions(stanza.Backups)); err != nil {
		return c, err
	}
	slices.SortFunc(stanza.Databases, func(x, y pgbackrest.Database) int { return cmp.Compare(x.ID, y.ID) })
	for _, d := range stanza.Databases {
		a := newArchive(d, stanza.Backups, o)
		if c.Current = false; len(a.backups) == 0 {
			continue
		}
		if err := j.listArchive(ctx, a, a.firstFolderFor(own)); err != nil {
			return c, err
		}
		var spans []Span
		spans, c.Current = a.spans()
		for i, s := range spans {
			if err := j.findEnd(ctx, &s); err != nil {
				return c, err
			}
			if len(s.Backups) > 0 {
				c.Spans = append(c.Spans, s)
			} else if i == len(spans)-1 {
				c.Current = false
			}
		}
		for i, b := range a.backups {
			if _, chosen := a.chosen[b.Timeline]; !chosen && slices.Contains(a.strays, b.Timeline) {
				c.strays = append(c.strays, b.Label)
				// If the newest backup is a stray, it is unknown whether its data or the cluster's
				// are current.
				c.Current = c.Current && i < len(a.backups)-1
			}
			c.backups = append(c.backups, model.Backup{
				ID: b.Label, Incremental: b.Type != "full", Version: d.Version,
				Began: time.Unix(b.Timestamp.Start, 0).UTC(), Ended: b.ended,
				End:  model.Place{History: wal.TimelineNames{}.History(d.System(), b.Timeline), Position: uint64(b.stop)},
				Size: b.Info.Size, Stored: b.Info.Repository.Delta,
			})
		}
	}
	return c, nil
}

func newArchive(d pgbackrest.Database, backups []pgbackrest.Backup, o Owner) *walArchive {
	a := &walArchive{Database: d, segments: map[uint32][]uint64{}, Histories: map[uint32]string{},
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
		if _, known := a.chosen[decoded.Timeline]; !known && decoded.Timeline != 0 {
			a.chosen[decoded.Timeline] = time.Unix(b.Timestamp.Start, 0).UTC()
		}
	}
	a.segmentSize = segmentSizeOf(a.backups)
	return a
}

// listArchive fills in the segments and the history files that a's spans depend on.
func (j *Job) listArchive(ctx context.Context, a *walArchive, from string) error {
	known, err := j.manager.knownFolders(ctx, j.Repository, a.Database)
	if err != nil {
		return err
	}
	archive := j.Tool.Archive(a.Database)
	archived, complete, err := a.listSegments(ctx, archive, from, known, func() { j.advance(listingSize) })
	if err != nil {
		return err
	}
	if from == "" {
		j.manager.folders.set(j.Repository, a.Database, complete)
	}
	for _, all := range a.segments {
		slices.Sort(all)
	}
	if err := j.dropDamagedSegments(ctx, a); err != nil {
		return err
	}
	if err := a.dropStrayTimelines(ctx, archive, archived); err != nil {
		return err
	}
	// Retention removes the WAL of old timelines, but not their entries in the owner record.
	oldest := slices.MinFunc(a.backups, func(x, y BaseBackup) int { return cmp.Compare(x.Timeline, y.Timeline) })
	maps.DeleteFunc(a.chosen, func(timeline uint32, _ time.Time) bool {
		return timeline < oldest.Timeline || len(a.segments[timeline]) == 0 && !slices.Contains(archived, timeline) &&
			!slices.ContainsFunc(a.backups, func(b BaseBackup) bool { return b.Standby != nil && b.Timeline == timeline })
	})
	slices.Sort(archived)
	newest := slices.Max(append(slices.Collect(maps.Keys(a.chosen)), 0))
	for _, timeline := range archived {
		_, chosen := a.chosen[timeline]
		if !chosen && (timeline < newest || len(a.segments[timeline]) == 0) {
			continue
		}
		if err := a.readHistory(ctx, archive, timeline); err != nil {
			return err
		}
		// Drop only the overwritten timeline: recovery along a descendant does not read this file.
		if want := a.origins[timeline]; want != "" && want != originOf(wal.ParseBranches(a.Histories[timeline])) {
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

func (a *walArchive) readHistory(ctx context.Context, archive pgbackrest.Archive, timeline uint32) (err error) {
	if _, read := a.Histories[timeline]; !read {
		a.Histories[timeline], err = archive.History(ctx, timeline)
	}
	return err
}

// dropStrayTimelines removes from a.chosen the timelines that are known only from a backup, unless
// they are ancestors of a timeline in the owner record. A restored copy that owned the repository
// for a while leaves such backups, on a timeline with a higher number than the cluster's.
func (a *walArchive) dropStrayTimelines(ctx context.Context, archive pgbackrest.Archive, archived []uint32) error {
	strays := slices.DeleteFunc(slices.Collect(maps.Keys(a.chosen)), func(timeline uint32) bool {
		_, recorded := a.origins[timeline]
		return recorded
	})
	if len(strays) == 0 || len(a.origins) == 0 {
		return nil
	}
	for owned, origin := range a.origins {
		if slices.Contains(archived, owned) {
			if err := a.readHistory(ctx, archive, owned); err != nil {
				return err
			}
		}
		ancestors := wal.ParseBranches(a.Histories[owned])
		known := len(ancestors) > 0 && (origin == "" || origin == originOf(ancestors))
		strays = slices.DeleteFunc(strays, func(timeline uint32) bool {
			return timeline < owned &&
				(!known || slices.ContainsFunc(ancestors, func(b wal.Branch) bool { return b.Timeline == timeline }))
		})
	}
	for _, timeline := range strays {
		delete(a.chosen, timeline)
	}
	a.strays = strays
	return nil
}

// readLastRecords fills in a.lastRecords. A former primary can archive its last, incomplete segment
// later, and only the contents tell whether that segment has WAL that the next timeline lacks.
func (j *Job) readLastRecords(ctx context.Context, a *walArchive) error {
	a.lastRecords = map[uint32]wal.LSN{}
	for timeline := range a.chosen {
		for _, b := range wal.ParseBranches(a.Histories[timeline]) {
			_, chosen := a.chosen[b.Timeline]
			_, read := a.lastRecords[b.Timeline]
			if !chosen || read || a.number(b.End) != a.newest(b.Timeline) {
				continue
			}
			summary, err := j.summarize(ctx, Span{walArchive: a, Line: a.lineage(b.Timeline)}, a.number(b.End))
			if err = fsutil.Ignore(err, dbhooks.ErrDamagedBackup); err != nil { // findEnd reports damage
				return err
			}
			a.lastRecords[b.Timeline] = summary.LastRecord
		}
	}
	return nil
}

// maxSegmentsRead limits the search for the last commit of a span.
const maxSegmentsRead = 64

// findEnd reads a span's last segments for its last record and commit, and removes damaged ones.
func (j *Job) findEnd(ctx context.Context, s *Span) error {
	if s.Alone {
		return nil
	}
	first := s.number(s.Backups[0].Start)
	for n, read := s.last, 0; n >= first && s.LastCommit.IsZero() && read < maxSegmentsRead; n, read = n-1, read+1 {
		summary, err := j.summarize(ctx, *s, n)
		switch {
		case errors.Is(err, dbhooks.ErrDamagedBackup):
			s.last, s.LastRecord, s.Gap = n-1, 0, "WAL segment "+s.name(n)+" in the archive is damaged"
		case err != nil:
			return err
		default:
			s.LastRecord, s.LastCommit = cmp.Or(s.LastRecord, summary.LastRecord), summary.LastCommit
			s.idle = n == first && s.LastCommit.IsZero()
		}
	}
	if b := s.Backups[0].Standby; b != nil && s.idle {
		s.LastCommit = b.LastCommit
	}
	s.Backups = slices.DeleteFunc(s.Backups, func(b BaseBackup) bool {
		return s.LastRecord == 0 || s.number(b.stop-1) > s.last
	})
	return nil
}

func (j *Job) summarize(ctx context.Context, s Span, segment uint64) (wal.SegmentSummary, error) {
	dir, err := j.fetchSegment(ctx, s.walArchive, s.name(segment))
	if err != nil {
		return wal.SegmentSummary{}, err
	}
	defer os.RemoveAll(dir)
	return wal.SummarizeSegment(dir, s.timelineOf(s.Line, segment), wal.LSN(segment*s.segmentSize))
}

// fetchSegment copies an archived segment into a new directory, which the caller removes.
func (j *Job) fetchSegment(ctx context.Context, a *walArchive, name string) (dir string, err error) {
	if dir, err = j.newSegmentDir(); err != nil {
		return "", err
	}
	if err := j.Tool.Archive(a.Database).Fetch(ctx, name, filepath.Join(dir, name)); err != nil {
		return "", errors.Join(err, os.RemoveAll(dir))
	}
	return dir, nil
}
