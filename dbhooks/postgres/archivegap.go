package postgres

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman"
)

// archiveGapName lists the inherited segments that this node could not archive, one per line.
const archiveGapName = "ferryman-archive-gap"

// gapCheckEvery is how often the archive is searched for those segments.
const gapCheckEvery = time.Minute

func (e *Engine) archiveGap() []string {
	text, _ := os.ReadFile(filepath.Join(e.cfg.Dir, archiveGapName)) // usually absent
	return strings.Fields(string(text))
}

func (e *Engine) saveGap(segments []string) error {
	if len(segments) == 0 {
		return removeFiles(e.cfg.Dir, archiveGapName)
	}
	text := strings.Join(segments, "\n") + "\n"
	return keepFile(filepath.Join(e.cfg.Dir, archiveGapName), []byte(text))
}

func (e *Engine) addGap(segments []string) error {
	all := append(e.archiveGap(), segments...)
	slices.Sort(all)
	return e.saveGap(slices.Compact(all))
}

// describeGap returns the range of segments that the archive may lack, or "".
func (e *Engine) describeGap() string {
	gap := e.archiveGap()
	if len(gap) < 2 {
		return strings.Join(gap, "")
	}
	return gap[0] + " to " + gap[len(gap)-1]
}

// reportGap adds the gap to d, even if this node has become a standby since it found the gap.
func (e *Engine) reportGap(d *ferryman.Detail) {
	if gap := e.describeGap(); gap != "" {
		d.Archive = cmp.Or(d.Archive, &ferryman.Archiving{})
		d.Archive.Gap = gap
	}
}

func (e *Engine) archiveWarnings() []string {
	gap := e.describeGap()
	if gap == "" {
		return nil
	}
	warning := fmt.Sprintf("the WAL archive may lack WAL written by a former primary (segments: "+
		"%s), so older backups cannot be recovered past that point; take a new "+
		"backup, then delete %s to clear this warning",
		gap, filepath.Join(e.cfg.Dir, archiveGapName))
	if saved := filepath.Join(e.cfg.Dir, unarchivedDir); len(entries(saved)) > 0 {
		warning += "; the segments saved in " + saved + " can be archived by hand"
	}
	return []string{warning}
}

// recheckGap forgets segments that the former primary or an operator has archived since.
func (q archiveQueue) recheckGap(ctx context.Context) error {
	q.upkeep.archive.gapChecked = time.Now()
	gap, found := q.archiveGap(), 0
	for found < len(gap) && q.isArchived(ctx, gap[found]) {
		found++
	}
	if found == 0 {
		return nil
	}
	return q.saveGap(gap[found:])
}

// isArchived reports whether the archive provably has the segment.
func (q archiveQueue) isArchived(ctx context.Context, segment string) bool {
	if q.inArchiveDirectory(segment) {
		return true
	}
	command, err := q.restoreCommand(ctx, q.server.data)
	if err != nil || command == "" {
		return false
	}
	dir, err := os.MkdirTemp("", trialPrefix)
	if err != nil {
		return false
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, segment)
	return q.fetchSegment(ctx, command, q.server.data, segment, path) == nil && q.isComplete(path)
}

// archiveTarget matches the end of a command such as "cp %p /archive/%f".
var archiveTarget = regexp.MustCompile(`\s["']?(/[^\s"'%]*/)%f["']?\s*$`)

// inArchiveDirectory reports whether archive_command copies to a directory that has the segment.
func (q archiveQueue) inArchiveDirectory(segment string) bool {
	m := archiveTarget.FindStringSubmatch(q.archiver.Command)
	return m != nil && q.isComplete(m[1]+segment)
}

func (q archiveQueue) isComplete(path string) bool {
	info, err := os.Stat(path)
	return err == nil && uint64(info.Size()) == q.SegmentSize
}
