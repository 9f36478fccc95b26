package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"

	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/wal"
)

const hugeSegment = 1 << 30 // four in a folder

// countingArchive counts the requests that an object store would get.
type countingArchive struct {
	folders  map[string][]int
	mu       sync.Mutex
	requests int
}

func newCountingArchive(folders int) *countingArchive {
	c := &countingArchive{folders: map[string][]int{}}
	for n := range folders {
		c.folders[folderOf(n)] = []int{0, 1, 2, 3}
	}
	return c
}

func folderOf(n int) string { return fmt.Sprintf("%08X%08X", 1, n) }

func (c *countingArchive) Folders(context.Context) ([]string, []uint32, error) {
	c.requests++
	return slices.Sorted(maps.Keys(c.folders)), nil, nil
}

func (c *countingArchive) ListFolder(_ context.Context, folder string, segment func(string)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests++
	for _, n := range c.folders[folder] {
		segment(fmt.Sprintf("%s%08X", folder, n))
	}
	return nil
}

func (c *countingArchive) List(ctx context.Context, segment func(string)) ([]uint32, error) {
	folders, _, _ := c.Folders(ctx)
	for _, folder := range folders {
		_ = c.ListFolder(ctx, folder, segment)
	}
	return nil, nil
}

// list returns the number of segments found, and updates known.
func (c *countingArchive) list(t *testing.T, from string, known *completeFolders) int {
	t.Helper()
	a := &walArchive{segmentSize: hugeSegment, segments: map[uint32][]uint64{}}
	var err error
	c.requests = 0
	if _, *known, err = a.listSegments(t.Context(), c, from, *known, func() {}); err != nil {
		t.Fatal(err)
	}
	return len(a.segments[1])
}

func TestRepeatedListingDoesNotGrowWithTheArchive(t *testing.T) {
	t.Parallel()
	const folders = 10 * recheckedFolders
	c := newCountingArchive(folders)
	var known completeFolders
	c.list(t, "", &known)

	// Retention removes five segments, and two arrive.
	delete(c.folders, folderOf(0))
	c.folders[folderOf(1)], c.folders[folderOf(folders)] = []int{1, 2, 3}, []int{0, 1}
	const want = 4*folders - 5 + 2
	if got := c.list(t, "", &known); got != want || c.requests > recheckedFolders+3 {
		t.Errorf("got %d segments with %d requests, want %d with %d", got, c.requests, want, recheckedFolders+3)
	}

	c.folders[folderOf(folders-1)] = []int{0, 1, 3}
	var got int
	for range folders / recheckedFolders {
		got = c.list(t, "", &known)
	}
	if got != want-1 {
		t.Errorf("got %d segments after a rotation, want the loss of one of %d to be noticed", got, want)
	}
}

func TestStandbyListsOnlyFromItsLastBackup(t *testing.T) {
	t.Parallel()
	a := &walArchive{Database: pgbackrest.Database{SystemID: 7}}
	for _, at := range []struct {
		timeline uint32
		folder   wal.LSN
	}{{1, 10}, {1, 90}, {1, 97}, {2, 99}} {
		b := BaseBackup{Timeline: at.timeline, Start: at.folder << 32, stop: at.folder<<32 + 100}
		b.Archive.Start = wal.SegmentName(b.Timeline, b.Start, hugeSegment)
		a.backups = append(a.backups, b)
	}
	// The third backup is on an abandoned part of timeline 1, and the fourth is ahead.
	own := wal.Lineage{System: "7", Timeline: 2, LSN: 98 << 32,
		Ancestors: []wal.Branch{{Timeline: 1, End: 95 << 32}}}
	c := newCountingArchive(100)
	if got := c.list(t, a.firstFolderFor(own), new(completeFolders)); got != 40 || c.requests != 11 {
		t.Errorf("got %d segments with %d requests, want those of the last 10 folders", got, c.requests)
	}
	if from := a.firstFolderFor(wal.Lineage{}); from != "" {
		t.Errorf("a node without data lists from folder %s", from)
	}
}
