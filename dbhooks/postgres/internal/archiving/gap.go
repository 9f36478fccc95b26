package archiving

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// GapName is the file that lists the former primary's segments that this node could not archive.
const GapName = "ferryman-archive-gap"

// gapCheckEvery is how often the archive is searched for those segments.
const gapCheckEvery = time.Minute

// Gap returns the former primary's segments that the archive may lack, oldest first.
func (m *Manager) Gap() []string {
	text, _ := os.ReadFile(filepath.Join(m.cfg.Dir, GapName)) // usually absent
	return strings.Fields(string(text))
}

// SaveGap replaces the list that Gap returns.
func (m *Manager) SaveGap(segments []string) error {
	if len(segments) == 0 {
		return fsutil.RemoveFiles(m.cfg.Dir, GapName)
	}
	text := strings.Join(segments, "\n") + "\n"
	return fsutil.EnsureFile(filepath.Join(m.cfg.Dir, GapName), []byte(text))
}

func (m *Manager) addGap(segments []string) error {
	all := append(m.Gap(), segments...)
	slices.Sort(all)
	return m.SaveGap(slices.Compact(all))
}

// describeGap returns the range of segments that the archive may lack, or "".
func (m *Manager) describeGap() string {
	gap := m.Gap()
	if len(gap) < 2 {
		return strings.Join(gap, "")
	}
	return gap[0] + " to " + gap[len(gap)-1]
}

// ReportGap adds the gap to d, even if this node has become a standby since it found the gap.
func (m *Manager) ReportGap(d *model.Detail) {
	if gap := m.describeGap(); gap != "" {
		d.Archive = cmp.Or(d.Archive, &model.Archiving{})
		d.Archive.Gap = gap
	}
}

// Warnings returns warnings while the archive may have a gap, or has rejected segments.
func (m *Manager) Warnings() (all []string) {
	if saved := filepath.Join(m.cfg.Dir, pgbackrest.RejectedDir); len(fsutil.Entries(saved)) > 0 {
		all = append(all, "the WAL archive has other contents for the segments saved in "+saved+", so older "+
			"backups may not be recoverable past them; take a new backup, then delete that directory")
	}
	gap := m.describeGap()
	if gap == "" {
		return all
	}
	warning := fmt.Sprintf("the WAL archive may lack WAL written by a former primary (segments: "+
		"%s), so older backups cannot be recovered past that point; take a new "+
		"backup, then delete %s to clear this warning",
		gap, filepath.Join(m.cfg.Dir, GapName))
	if saved := filepath.Join(m.cfg.Dir, unarchivedDir); len(fsutil.Entries(saved)) > 0 {
		warning += "; the segments saved in " + saved + " can be archived by hand"
	}
	return append(all, warning)
}

// recheckGap forgets segments that the former primary or an operator has archived since.
func (q queue) recheckGap(ctx context.Context) error {
	q.upkeep.gapChecked = time.Now()
	gap, found := q.Gap(), 0
	for found < len(gap) && q.isArchived(ctx, gap[found]) {
		found++
	}
	if found == 0 {
		return nil
	}
	return q.SaveGap(gap[found:])
}

// isArchived reports whether the archive provably has the segment.
func (q queue) isArchived(ctx context.Context, segment string) bool {
	archived, _ := q.compareWithArchive(ctx, segment)
	return archived
}

// compareWithArchive reports whether the archive provably has the segment, and whether the one in
// pg_wal has the same contents.
func (q queue) compareWithArchive(ctx context.Context, segment string) (archived, same bool) {
	own := filepath.Join(q.server.Data, wal.DirName, segment)
	if path := q.inArchiveDirectory(segment); path != "" {
		return true, haveSameContents(own, path)
	}
	command, err := q.settings.RestoreCommand(ctx, q.server.Data)
	if err != nil || command == "" {
		return false, false
	}
	dir, err := os.MkdirTemp("", serverconf.TrialPrefix)
	if err != nil {
		return false, false
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, segment)
	archived = q.settings.FetchSegment(ctx, command, q.server.Data, segment, path) == nil && q.isComplete(path)
	return archived, archived && haveSameContents(own, path)
}

// haveSameContents reports whether two files can be read and are equal.
func haveSameContents(a, b string) bool {
	var sums [2]string
	for i, path := range []string{a, b} {
		f, err := os.Open(path)
		if err != nil {
			return false
		}
		sum := sha256.New()
		_, err = io.Copy(sum, f)
		if f.Close(); err != nil {
			return false
		}
		sums[i] = string(sum.Sum(nil))
	}
	return sums[0] == sums[1]
}

// archiveTarget matches the end of a command such as "cp %p /archive/%f".
var archiveTarget = regexp.MustCompile(`\s["']?(/[^\s"'%]*/)%f["']?\s*$`)

// inArchiveDirectory returns the segment's path if archive_command copies to a directory that has
// it, or "".
func (q queue) inArchiveDirectory(segment string) string {
	if m := archiveTarget.FindStringSubmatch(q.archiver.Command); m != nil && q.isComplete(m[1]+segment) {
		return m[1] + segment
	}
	return ""
}

func (q queue) isComplete(path string) bool {
	info, err := os.Stat(path)
	return err == nil && uint64(info.Size()) == q.SegmentSize
}

// IsAhead reports whether the archive has the segment that a stopped primary would write
// next, as it does after a file system snapshot was restored.
func (m *Manager) IsAhead(ctx context.Context, data string) bool {
	ctx, cancel := context.WithTimeout(ctx, serverconf.TimelineCheckTimeout)
	defer cancel()
	own, err := m.data.EndOfWAL()
	if err != nil {
		return false
	}
	l, err := wal.Open(filepath.Join(data, wal.DirName))
	if err != nil {
		return false
	}
	defer l.Close()
	command, _ := m.settings.UserSetting(data, "archive_command") // restore_command may still find it
	q := queue{m, archiver{Command: command, SegmentSize: l.SegmentSize}, &postmaster.Process{Data: data}}
	return q.isArchived(ctx, wal.SegmentName(own.Timeline, own.LSN, l.SegmentSize))
}
