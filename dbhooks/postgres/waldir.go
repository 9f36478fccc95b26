package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks"
)

// placeholderHistory fills the history file of a timeline that another server started. A promotion
// skips the number, and no standby follows a timeline without a parent. Standbys need the file too,
// because PostgreSQL stops searching for newer timelines at the first missing number.
const placeholderHistory = "# This timeline was started outside the cluster.\n"

func historyName(timeline uint32) string { return fmt.Sprintf("%08X.history", timeline) }

func historyPath(data string, timeline uint32) string {
	return filepath.Join(data, walDir, historyName(timeline))
}

// historyFiles returns the timelines that have a history file in pg_wal, in ascending order.
func historyFiles(data string) (all []uint32) {
	for _, name := range entries(filepath.Join(data, walDir)) {
		number, ok := strings.CutSuffix(name, ".history")
		if n, err := strconv.ParseUint(number, 16, 32); ok && err == nil {
			all = append(all, uint32(n))
		}
	}
	slices.Sort(all)
	return all
}

// namedTimeline returns the newest timeline that the data have been on or were set to follow.
func namedTimeline(data string) (newest uint32) {
	raw, _ := os.ReadFile(filepath.Join(data, timelinesName)) // missing on timeline 1
	for timeline := range parseNames(raw) {
		newest = max(newest, timeline)
	}
	return newest
}

// clusterTimeline returns the newest timeline that the cluster is known to have started.
func (e *Engine) clusterTimeline(data string) uint32 {
	newest := namedTimeline(data)
	cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir) // without it, only the local names count
	if n := len(cluster.Histories); n > 0 {
		var system uint64
		var timeline uint32
		if _, err := fmt.Sscanf(cluster.Histories[n-1], "%d/%d/", &system, &timeline); err == nil {
			newest = max(newest, timeline)
		}
	}
	return newest
}

// maxMissedPromotions bounds the numbers that are skipped for epochs that a node has missed.
const maxMissedPromotions = 16

// takenTimeline returns the highest number that may be in the archive, given the highest one seen
// there. The primary of each epoch between lastEpoch and epoch may have archived a history file
// without reporting it, and an archive rejects a second file of that name indefinitely.
func (e *Engine) takenTimeline(data string, archived uint32, lastEpoch, epoch uint64) uint32 {
	if mode, err := e.userSetting(data, "archive_mode"); err == nil && (mode == "" || mode == "off") {
		return archived
	}
	taken := slices.Max(append(historyFiles(data), 1, archived, e.clusterTimeline(data)))
	if lastEpoch > 0 && epoch > lastEpoch {
		taken += uint32(min(epoch-lastEpoch-1, maxMissedPromotions))
	}
	return taken
}

// reserveTimelines makes the next promotion choose a number above newest.
func reserveTimelines(data string, newest uint32) (err error) {
	for n := slices.Max(append(historyFiles(data), 1)) + 1; n <= newest && err == nil; n++ {
		err = keepFile(historyPath(data, n), []byte(placeholderHistory))
	}
	return err
}

func removeHistoriesAfter(data string, timeline uint32) (err error) {
	for _, n := range historyFiles(data) {
		if n > timeline {
			err = errors.Join(err, ignore(os.Remove(historyPath(data, n)), fs.ErrNotExist))
		}
	}
	return err
}

// copyHistories replaces the history files of the timelines after own with the source's.
func (s *source) copyHistories(ctx context.Context, data string, own uint32) error {
	if err := removeHistoriesAfter(data, s.past.timeline); err != nil {
		return err
	}
	for n := s.past.timeline; n > own; n-- { // newest first: the server then finds all at once
		text := placeholderHistory
		ancestor := slices.ContainsFunc(s.past.before, func(b branch) bool { return b.timeline == n })
		if n == s.past.timeline || ancestor {
			row, err := s.row(ctx, fmt.Sprintf("TIMELINE_HISTORY %d", n))
			if err == nil {
				text = row[1]
			} else if !hasCode(err, "58P01") { // a base backup lacks the files of older timelines
				return err
			}
		}
		if err := keepFile(historyPath(data, n), []byte(text)); err != nil {
			return err
		}
	}
	return nil
}

// removeUnknownHistories removes the history files of timelines that the data have no WAL of and
// were not told to follow. An interrupted promotion leaves such files, and earlier releases fetched
// them from the archive.
func removeUnknownHistories(data string) error {
	c, err := readControl(data)
	if err != nil || hasAny(data, backupLabelName) { // the tool that made the data put them there
		return nil
	}
	newest := max(c.timeline, namedTimeline(data))
	for _, name := range entries(filepath.Join(data, walDir)) {
		if len(name) == 24 {
			timeline, _ := strconv.ParseUint(name[:8], 16, 32) // zero for other files
			newest = max(newest, uint32(timeline))
		}
	}
	return removeHistoriesAfter(data, newest)
}
