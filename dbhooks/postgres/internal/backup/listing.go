package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/wal"
)

// Each folder of the archive holds 4 GiB of WAL, and listing it takes a request. A folder that has
// all its segments changes only by retention or damage, so it is rarely listed again.

const (
	folderSize = 1 << 32
	// recheckedFolders is how many complete folders each listing reads again, in rotation.
	recheckedFolders = 16
)

// archiveLister is the part of pgbackrest.Archive that lists files.
type archiveLister interface {
	List(ctx context.Context, segment func(string)) (histories []uint32, err error)
	Folders(ctx context.Context) (folders []string, histories []uint32, err error)
	ListFolder(ctx context.Context, folder string, segment func(string)) error
}

// completeFolders holds, for each complete folder of an archive, the number of the listing that
// last read it.
type completeFolders map[string]int

// folderMemory keeps the completeFolders of each archive for the life of the process.
type folderMemory struct {
	mu       sync.Mutex
	archives map[string]completeFolders // the values are never modified
}

func (m *folderMemory) get(archive string) completeFolders {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.archives[archive]
}

func (m *folderMemory) set(archive string, folders completeFolders) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.archives == nil {
		m.archives = map[string]completeFolders{}
	}
	m.archives[archive] = folders
}

// listSegments adds the segments of the folder from and all later ones to a. It returns the
// timelines that have a history file, and what to pass as known next time. progress is called for
// each folder that is read.
func (a *walArchive) listSegments(
	ctx context.Context, archive archiveLister, from string, known completeFolders, progress func(),
) (histories []uint32, next completeFolders, err error) {
	perFolder, counts := folderSize/a.segmentSize, map[string]uint64{}
	var previous string
	add := func(name string) {
		if name == previous { // stored twice, with different compression
			return
		}
		previous = name
		a.addSegment(name)
		folder := name[:pgbackrest.FolderLength]
		if counts[folder]++; counts[folder] == 1 {
			progress()
		}
	}
	next = completeFolders{}
	if from == "" && len(known) <= recheckedFolders { // one process instead of one for each folder
		histories, err = archive.List(ctx, add)
	} else {
		var folders []string
		folders, histories, err = archive.Folders(ctx)
		folders = slices.DeleteFunc(folders, func(folder string) bool { return folder < from })
		trusted := known.trusted(folders)
		for _, folder := range folders {
			if listing, ok := trusted[folder]; ok {
				next[folder] = listing
				for n := range perFolder {
					a.addSegment(fmt.Sprintf("%s%08X", folder, n))
				}
			} else if err == nil {
				err = archive.ListFolder(ctx, folder, add)
			}
		}
	}
	listing := slices.Max(append(slices.Collect(maps.Values(known)), 0)) + 1
	for folder, count := range counts {
		if count == perFolder {
			next[folder] = listing
		}
	}
	return histories, next, err
}

// trusted returns those of the existing folders that need not be read now. Retention may have
// removed part of the first one.
func (known completeFolders) trusted(existing []string) completeFolders {
	complete := slices.DeleteFunc(slices.Clone(existing[min(1, len(existing)):]), func(folder string) bool {
		return known[folder] == 0
	})
	slices.SortStableFunc(complete, func(x, y string) int { return cmp.Compare(known[x], known[y]) })
	trusted := completeFolders{}
	for _, folder := range complete[min(recheckedFolders, len(complete)):] {
		trusted[folder] = known[folder]
	}
	return trusted
}

// firstFolderFor returns the folder of the newest backup from which WAL leads to own, or "". The
// earlier folders say nothing about how own can continue.
func (a *walArchive) firstFolderFor(own wal.Lineage) string {
	line := Lineage(append(slices.Clone(own.Ancestors), wal.Branch{Timeline: own.Timeline, End: ^wal.LSN(0)}))
	for _, b := range slices.Backward(a.backups) {
		if own.System == a.Database.System() && b.Start != 0 && b.stop <= own.LSN && line.timelineAt(b.stop-1) == b.Timeline {
			return b.Archive.Start[:pgbackrest.FolderLength]
		}
	}
	return ""
}
