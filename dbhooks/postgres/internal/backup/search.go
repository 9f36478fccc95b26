package backup

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// Given a restore point or a transaction, PostgreSQL stops at the first match after whichever
// backup it was started on, even at a rollback, and never finds a subtransaction. Ferryman looks
// for the record itself, refuses whatever is ambiguous, and recovers to the record's LSN.

// match is a WAL record that fits the restore target.
type match struct {
	wal.Mark
	span Span
}

func (m match) place() model.Place { return m.span.place(m.Start) }

func (m match) String() string {
	return fmt.Sprintf("%s (LSN %s on timeline %d)", model.RestoreTarget{Time: m.Time}, m.Start,
		m.span.Line.timelineAt(m.Start))
}

// addMatch appends m, unless the same record was already found through another lineage.
func addMatch(all []match, m match) []match {
	if slices.ContainsFunc(all, func(known match) bool { return known.place() == m.place() }) {
		return all
	}
	return append(all, m)
}

// search finds the record for a job whose target NeedsSearch.
type search struct {
	*markReader
	catalog Catalog
	subject string // the restore point or transaction, for messages
	xid     uint64 // zero for a restore point
}

// planSearch plans the recovery to the job's restore point or transaction. If job.Reach is set, an
// earlier search has found it there; the archive may have gained another match since.
func (j *Job) planSearch(ctx context.Context, c Catalog) (RecoveryPlan, error) {
	t := j.Target
	s := &search{catalog: c, subject: fmt.Sprintf("restore point %q", t.RestorePoint), xid: max(t.BeforeXID, t.AfterXID)}
	wanted := func(m wal.Mark) bool { return m.Kind == wal.RestorePoint && m.Name == t.RestorePoint }
	find := s.findRestorePoint
	if low := uint32(s.xid); s.xid != 0 {
		s.subject = fmt.Sprint("transaction ", s.xid)
		wanted = func(m wal.Mark) bool {
			return m.Kind == wal.Checkpoint ||
				(m.Kind == wal.Commit || m.Kind == wal.Abort) && (m.XID == low || slices.Contains(m.Subtransactions, low))
		}
		find = s.findTransaction
	}
	repeated := j.Reach != model.Place{}
	if repeated {
		find = s.findAgain
	}
	s.markReader = j.newMarkReader(s.subject, wanted)
	spans := c.spansFrom(t.FromBackup)
	found, err := find(ctx, spans)
	if err != nil {
		return RecoveryPlan{}, fmt.Errorf("cannot search the WAL archive for %s; a time or an LSN needs no "+
			"search: %w", s.subject, err)
	}
	if why := s.whyUnusable(spans, found, repeated); why != "" {
		return RecoveryPlan{}, fmt.Errorf("%w: %s", model.ErrInvalid, why)
	}
	m := found[0]
	if !repeated {
		j.Notef("%s", s.describe(m))
	}
	p := m.span.planLSN(m.Start)
	p.found, p.limit, p.exclusive = m.place(), m.Start, t.BeforeXID != 0
	return p, nil
}

// spansFrom returns the spans that continue a backup, without the backups before it. If label is
// empty, it returns all spans.
func (c Catalog) spansFrom(label string) (spans []Span) {
	for _, s := range c.Spans {
		if i := slices.IndexFunc(s.Backups, func(b BaseBackup) bool { return label == "" || b.Label == label }); i >= 0 {
			s.Backups = s.Backups[i:]
			spans = append(spans, s)
		}
	}
	return spans
}

// findRestorePoint returns the newest restore point with the target's name, and its duplicates
// since the backup that the restore would use. It reads no further back, which could take hours.
func (s *search) findRestorePoint(ctx context.Context, spans []Span) (found []match, err error) {
	base := s.Target.FromBackup
	for i := len(spans) - 1; i >= 0 && base == "" && err == nil; i-- {
		err = s.backward(ctx, spans[i], spans[i].start(), math.MaxUint64, func(m wal.Mark) wal.LSN {
			base = spans[i].planLSN(m.Start).Base.Label
			return math.MaxUint64
		})
	}
	if base == "" || err != nil {
		return nil, err
	}
	for _, span := range slices.Backward(spans) {
		i := slices.IndexFunc(span.Backups, func(b BaseBackup) bool { return b.Label == base })
		if i >= 0 && err == nil {
			err = s.backward(ctx, span, span.Backups[i].stop, math.MaxUint64, func(m wal.Mark) wal.LSN {
				found = addMatch(found, match{m, span})
				return 0
			})
		}
	}
	return found, err
}

// findTransaction returns the transaction's commit or abort on each lineage: after a restore, the
// new timeline uses the IDs of the abandoned one again. The records have no epoch, so a checkpoint
// near them supplies it.
func (s *search) findTransaction(ctx context.Context, spans []Span) (found []match, err error) {
	var wide uint64 // an ID without an epoch means the most recent one
	if s.xid > math.MaxUint32 {
		wide = s.xid
	}
	for _, span := range slices.Backward(spans) {
		var checkpoint, end wal.Mark // the earliest ones so far
		err := s.backward(ctx, span, span.Backups[0].Start, math.MaxUint64, func(m wal.Mark) wal.LSN {
			if m.Kind != wal.Checkpoint {
				end = m
			} else if checkpoint = m; wide == 0 {
				wide = wal.WidenXID(uint32(s.xid), m.NextXID)
			}
			switch {
			case checkpoint.Kind == 0:
			case end.Kind != 0 && wal.WidenXID(uint32(s.xid), checkpoint.NextXID) == wide:
				return math.MaxUint64
			default:
				if end = (wal.Mark{}); checkpoint.NextXID <= wide {
					return checkpoint.Redo
				}
			}
			return 0
		})
		switch {
		case err != nil:
			return nil, err
		case end.Kind == 0:
		case checkpoint.Kind == 0 && s.xid > math.MaxUint32:
			return nil, fmt.Errorf("%w: no checkpoint shows the epoch of the transaction that ended at %s; if "+
				"that is the right one, give its ID as %d", model.ErrInvalid, match{end, span}, uint32(s.xid))
		default:
			found = addMatch(found, match{end, span})
		}
	}
	return found, nil
}

// findAgain returns the record at job.Reach.
func (s *search) findAgain(ctx context.Context, spans []Span) (found []match, err error) {
	at := wal.LSN(s.Reach.Position)
	for _, span := range slices.Backward(spans) {
		if len(found) == 0 && err == nil && span.place(at) == s.Reach && at >= span.Backups[0].stop {
			err = s.backward(ctx, span, at, at, func(m wal.Mark) wal.LSN {
				found = append(found, match{m, span})
				return 0
			})
		}
	}
	return found, err
}

// whyUnusable returns why the matches do not give one point that can be restored, or "".
func (s *search) whyUnusable(spans []Span, found []match, repeated bool) string {
	const maxListed = 4
	switch {
	case len(spans) == 0:
		return "the WAL archive continues no backup that could be restored to " + s.subject
	case len(found) == 0:
		why := fmt.Sprintf("the WAL that was archived since backup %s has no end of %s; check the ID",
			spans[0].Backups[0].Label, s.subject)
		if s.xid == 0 {
			why = fmt.Sprintf("the WAL that was archived since backup %s has no %s; check the name",
				spans[0].Backups[0].Label, s.subject)
		}
		if gap := s.catalog.gapAfter(spans[0].Backups[0].Label); gap != "" {
			why += "; it may also be in WAL that is unavailable: " + gap
		}
		return why
	case len(found) > 1:
		var listed []string
		for _, m := range found[:min(len(found), maxListed)] {
			listed = append(listed, m.String())
		}
		return fmt.Sprintf("%s occurs %d times in the WAL archive: at %s; restore to a time or an LSN instead, or "+
			"start from a backup that leads to only one of them", s.subject, len(found), strings.Join(listed, ", at "))
	}
	m := found[0]
	gap := s.catalog.gapAfter(m.span.planLSN(m.Start).Base.Label)
	switch {
	case m.Kind == wal.Abort:
		return fmt.Sprintf("%s was rolled back at %s, so it changed nothing; check the ID, or restore to "+
			"a time or an LSN", s.subject, m)
	case m.Start < m.span.Backups[0].stop:
		return fmt.Sprintf("%s committed at %s, before the end of backup %s; the restore needs an earlier "+
			"backup", s.subject, m, m.span.Backups[0].Label)
	case gap != "" && !repeated && (s.xid == 0 || !s.catalog.isCurrent(m)):
		return fmt.Sprintf("%s is at %s, but may occur again in later WAL that is unavailable (%s); if "+
			"that is the right one, restore to its time or LSN", s.subject, m, gap)
	}
	return ""
}

// describe tells the operator what was found.
func (s *search) describe(m match) string {
	text := fmt.Sprintf("%s was created at %s", s.subject, m)
	if s.xid != 0 {
		text = fmt.Sprintf("%s committed at %s", s.subject, m)
	}
	if m.XID != uint32(s.xid) {
		text += fmt.Sprintf(" as part of transaction %d, which is restored or left out as a whole", m.XID)
	}
	if !s.catalog.isCurrent(m) {
		text += "; the cluster has since left that timeline"
	}
	if m.Prepared && s.Target.BeforeXID != 0 {
		text += "; it is still prepared in the restored database, so end it with ROLLBACK PREPARED"
	}
	return text
}

// isCurrent reports whether the newest primary's data include m.
func (c Catalog) isCurrent(m match) bool {
	return c.Current && c.Spans[len(c.Spans)-1].place(m.Start) == m.place()
}

// gapAfter returns why some WAL that was written after a backup cannot be read, or "".
func (c Catalog) gapAfter(label string) string {
	first := slices.IndexFunc(c.Spans, func(s Span) bool { return s.has(label) })
	for _, s := range c.Spans[first:] {
		if s.Gap != "" {
			return s.Gap
		}
	}
	if !c.Current {
		return c.gap()
	}
	return ""
}
