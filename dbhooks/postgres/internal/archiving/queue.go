package archiving

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// With archive_mode=on, a standby marks every segment as archived on receipt, so the backlog of a
// lost primary would never reach the archive. Standbys therefore track that backlog and retain it,
// and a promoted standby queues these inherited segments for its own archiver.

// MarkName is the file in Config.Dir that holds a Mark.
const MarkName = "ferryman-archive.json"

// Mark records how far the archive was complete when this node was on a given timeline.
type Mark struct {
	System   string `json:"system"`
	Timeline uint32 `json:"timeline"`
	// Unarchived is an LSN in the oldest segment that the primary had not archived. It is zero if
	// this node was the primary.
	Unarchived uint64 `json:"unarchived,omitempty"`
	// InheritedBefore is the first timeline that this node wrote itself. It is set only while
	// segments of earlier timelines are queued.
	InheritedBefore uint32 `json:"inheritedBefore,omitempty"`
}

// archiver is the state of a server's WAL archiving.
type archiver struct {
	Standby     bool
	Mode        string
	Command     string
	SegmentSize uint64
	Oldest      string // the oldest queued segment, without its timeline
	Failing     string // the file of the last attempt, if that failed
}

const archiverQuery = `select json_build_object('standby', pg_is_in_recovery(),
	'mode', current_setting('archive_mode'), 'command', current_setting('archive_command'),
	'segmentSize', pg_size_bytes(current_setting('wal_segment_size')),
	'oldest', (select min(substr(name, 9, 16) collate "C") from pg_ls_dir('pg_wal/archive_status') name
		where name ~ '^[0-9A-F]{24}[.]ready$'),
	'failing', (select last_failed_wal from pg_stat_archiver
		where last_failed_time > coalesce(last_archived_time, '-infinity')))`

// TrackPrimary records how far the primary has archived, up to this standby's position own. It
// returns the LSN from which this standby should retain WAL, even together with an error.
func (m *Manager) TrackPrimary(
	ctx context.Context, primary *session.Client, own wal.Position, space *model.Disk,
) (wal.LSN, error) {
	var a archiver
	if err := primary.Query(ctx, archiverQuery, &a); err != nil || a.Standby {
		return own.LSN, err
	}
	if a.Mode == "off" {
		return own.LSN, fsutil.RemoveFiles(m.cfg.Dir, MarkName)
	}
	from := own.LSN
	var high, low uint64
	if _, err := fmt.Sscanf(a.Oldest, "%8X%8X", &high, &low); err == nil {
		from = min(from, wal.LSN(high<<32+low*a.SegmentSize))
	}
	err := fsutil.SaveRecord(m.cfg.Dir, MarkName, Mark{System: own.System,
		Timeline: own.Timeline, Unarchived: uint64(from) - uint64(from)%a.SegmentSize})
	// Use half of the slot's limit at most: the former primary needs the rest to rejoin after a
	// failover.
	retain := min(model.Bytes(own.LSN-from), replslot.MaxRetainedWAL/2)
	if space != nil {
		retain = min(retain, space.Free)
	}
	return own.LSN - wal.LSN(retain), err
}

// archiveUpkeep is the state that TendQueue keeps between rounds.
type archiveUpkeep struct {
	failingSince  time.Time // when archiving of inherited segments began to fail
	gapChecked    time.Time
	checkpointed  time.Time // when removeDequeuedWAL last requested a checkpoint
	dequeued      time.Time // when WAL was last discarded, or archived while writes waited
	first, second observations
}

// observations is what earlier rounds have seen of the archiving to one repository.
type observations struct {
	clock    archiveClock
	observed Progress // in the last round
}

// TendQueue makes a promoted server archive the segments that it inherited, and keeps those of
// earlier timelines from blocking any server's archiver.
func (m *Manager) TendQueue(ctx context.Context, in session.Info, p *postmaster.Process) error {
	mark := fsutil.LoadRecord[Mark](m.cfg.Dir, MarkName)
	promoted := mark.Timeline < in.Timeline
	inherits := !in.Replica && mark.System == in.System && (promoted || mark.InheritedBefore > 0)
	recheck := time.Since(m.upkeep.gapChecked) >= gapCheckEvery && len(m.Gap()) > 0
	q := queue{Manager: m, server: p}
	earlier := slices.ContainsFunc(fsutil.Entries(q.dir()), func(name string) bool {
		return strings.HasSuffix(name, ".ready") && name < fmt.Sprintf("%08X", in.Timeline)
	})
	if !inherits && !recheck && !earlier {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, session.UpkeepTimeout)
	defer cancel()
	c, err := m.dialer.DialLocal(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.Query(ctx, archiverQuery, &q.archiver); err != nil {
		return err
	}
	if q.Mode == "off" {
		return fsutil.RemoveFiles(m.cfg.Dir, MarkName, GapName)
	}
	history := wal.ReadBranches(p.Data, in.Timeline)
	switch err = q.skipRejected(ctx, in.Timeline, history); {
	case err != nil:
	case !inherits && recheck:
		return q.recheckGap(ctx)
	case !inherits:
		return nil
	case promoted:
		segments := mark.inheritedSegments(history, q.SegmentSize)
		// If both are empty, this node was also the previous primary and inherited no segments.
		if mark.Unarchived != 0 || len(segments) > 0 {
			mark.InheritedBefore = in.Timeline
		}
		err = q.enqueue(ctx, segments)
	default:
		err = q.abandonBlocking(q.queuedBefore(mark.InheritedBefore))
	}
	if err != nil {
		return fmt.Errorf("cannot archive the former primary's WAL: %w", err)
	}
	if len(q.queuedBefore(mark.InheritedBefore)) == 0 {
		mark.InheritedBefore = 0
	}
	return fsutil.SaveRecord(m.cfg.Dir, MarkName, Mark{System: in.System,
		Timeline: in.Timeline, InheritedBefore: mark.InheritedBefore})
}

// inheritedSegments returns the complete segments of earlier timelines that may be unarchived,
// oldest first. The segment in which a timeline ends is archived under the next timeline's name.
func (m Mark) inheritedSegments(history []wal.Branch, size uint64) (segments []string) {
	at := m.Unarchived
	for _, b := range history {
		if at == 0 && b.Timeline == m.Timeline {
			at = uint64(b.End)
		}
		for ; at != 0 && at/size < uint64(b.End)/size; at += size {
			segments = append(segments, wal.SegmentName(b.Timeline, wal.LSN(at), size))
		}
	}
	return segments
}

// queue is the archive_status directory of a running server.
type queue struct {
	*Manager
	archiver
	server *postmaster.Process
}

func (q queue) dir() string { return statusDir(q.server.Data) }

// isScripted reports whether archive_command is Ferryman's.
func (q queue) isScripted() bool {
	return pgbackrest.IsArchiveCommand(q.Command, q.settings.ArchiveDir())
}

var readySegment = regexp.MustCompile(`^[0-9A-F]{24}\.ready$`)

// queuedBefore returns the queued segments of earlier timelines, oldest first.
func (q queue) queuedBefore(timeline uint32) (segments []string) {
	for _, name := range fsutil.Entries(q.dir()) {
		if readySegment.MatchString(name) && name < fmt.Sprintf("%08X", timeline) {
			segments = append(segments, strings.TrimSuffix(name, ".ready"))
		}
	}
	return segments
}

// enqueue queues the segments that this server has, and records the others as a gap.
func (q queue) enqueue(ctx context.Context, segments []string) error {
	// The standby has archived them itself. Only Ferryman's script skips archiving on a replica.
	if q.Mode == "always" && !q.isScripted() {
		return nil
	}
	var present, missing []string
	for _, name := range segments {
		switch {
		case q.inArchiveDirectory(name) != "":
		case fsutil.Exists(filepath.Join(q.server.Data, wal.DirName, name)):
			present = append(present, name)
		default:
			missing = append(missing, name)
		}
	}
	if err := q.setStatus(present, ".done", ".ready"); err != nil {
		return err
	}
	// Check both ends: the former primary archived oldest first, but possibly several at once.
	if len(missing) == 0 || q.isArchived(ctx, missing[len(missing)-1]) && q.isArchived(ctx, missing[0]) {
		return nil
	}
	return q.addGap(missing)
}

// skipRejected keeps files of earlier timelines from blocking the archiver. Another server may have
// archived them, and many commands refuse to overwrite a file. Ferryman's script deals with
// segments itself, because one of its two repositories may still need them.
func (q queue) skipRejected(ctx context.Context, timeline uint32, history []wal.Branch) error {
	queued := q.queuedBefore(timeline)
	switch first := slices.Index(queued, q.Failing); {
	case strings.HasSuffix(q.Failing, wal.PartialSuffix) && fsutil.HasAny(q.dir(), q.Failing+".ready"):
		return q.setStatus([]string{q.Failing}, ".ready", ".done") // it is superseded too
	case first < 0 || q.isScripted():
		return nil
	default:
		queued = queued[first:]
	}
	for _, segment := range queued {
		if !wal.IsSuperseded(segment, history, q.SegmentSize) {
			archived, same := q.compareWithArchive(ctx, segment)
			if !archived {
				return nil
			}
			if !same {
				if err := q.preserveSegments(q.server, pgbackrest.RejectedDir, segment); err != nil {
					return err
				}
			}
		}
		q.upkeep.failingSince = time.Time{}
		if err := q.setStatus([]string{segment}, ".ready", ".done"); err != nil {
			return err
		}
	}
	return nil
}

// rejectedFor is how long inherited segments may block the archiver.
const rejectedFor = 10 * time.Minute

// abandonBlocking keeps an inherited segment from blocking the archiver until the disk is full, if
// the archive cannot show whether it has that segment.
//
// An archive that has been down since the promotion loses nothing here: the archiver then fails on
// the new timeline's history file, which comes first.
func (q queue) abandonBlocking(queued []string) error {
	since := &q.upkeep.failingSince
	if q.Failing == "" {
		*since = time.Time{}
	}
	// Ignore a segment that only the second repository lacks: the script limits that backlog
	// itself.
	if len(queued) == 0 || q.Failing != queued[0] || pgbackrest.ReadMarks(q.settings.ArchiveDir()).Has(q.Failing) {
		return nil
	}
	if since.IsZero() {
		*since = time.Now()
	}
	if time.Since(*since) < rejectedFor {
		return nil
	}
	if err := wal.Preserve(q.server.Data, queued[0], filepath.Join(q.cfg.Dir, unarchivedDir)); err != nil {
		return err
	}
	if err := q.addGap(queued[:1]); err != nil {
		return err
	}
	*since = time.Time{}
	return q.setStatus(queued[:1], ".ready", ".done")
}

// unarchivedDir, in Config.Dir, holds the skipped segments until an operator deletes them.
const unarchivedDir = "ferryman-unarchived"

// setStatus replaces the segments' status files and wakes the archiver.
func (q queue) setStatus(segments []string, from, to string) error {
	if len(segments) == 0 {
		return nil
	}
	for _, name := range segments {
		path := filepath.Join(q.dir(), name)
		err := os.Rename(path+from, path+to)
		if errors.Is(err, os.ErrNotExist) {
			err = os.WriteFile(path+to, nil, 0o600)
		}
		if err != nil {
			return err
		}
	}
	q.server.SignalChildren("archiver", syscall.SIGUSR1) // otherwise it wakes within a minute
	return atomicfile.SyncDir(q.dir())
}
