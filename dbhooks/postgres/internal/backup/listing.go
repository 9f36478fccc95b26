package backup

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"

	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/wal"
)

// Each folder of the archive holds 4 GiB of WAL, and listing it takes a request. A folder that has
// all its segments changes only by retention or damage, so it is rarely listed again.

const (
	folderSize = 1 << 32
	// listingSize is roughly how many bytes it takes to list a folder, as a measure of progress.
	listingSize = 16 << 10
	// recheckedFolders is how many complete folders each listing reads again, in rotation.
	recheckedFolders = 16
	// maxListings is how many folders are listed at once.
	maxListings = 8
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

func (known completeFolders) lastListing() int {
	return slices.Max(append(slices.Collect(maps.Values(known)), 0))
}

// listSegments adds the segments of the folder from and all later ones to a, in no particular
// order. It returns the timelines that have a history file, and what to pass as known next time.
// progress is called for each folder that is read, possibly concurrently.
func (a *walArchive) listSegments(
	ctx context.Context, archive archiveLister, from string, known completeFolders, progress func(),
) (histories []uint32, next completeFolders, err error) {
	perFolder, counts := folderSize/a.segmentSize, map[string]uint64{}
	var previous string
	add := func(name string) {
		if name != previous { // which was stored twice, with different compression
			previous = name
			a.addSegment(name)
			counts[name[:pgbackrest.FolderLength]]++
		}
	}
	next = completeFolders{}
	if from == "" && len(known) <= recheckedFolders { // one process instead of one for each folder
		histories, err = archive.List(ctx, func(name string) {
			if counts[name[:pgbackrest.FolderLength]] == 0 {
				progress()
			}
			add(name)
		})
	} else {
		var folders []string
		if folders, histories, err = archive.Folders(ctx); err != nil {
			return nil, nil, err
		}
		folders = slices.DeleteFunc(folders, func(folder string) bool { return folder < from })
		next = known.trusted(folders)
		var listed map[string][]string
		listed, err = listFolders(ctx, archive,
			slices.DeleteFunc(slices.Clone(folders), func(folder string) bool { return next[folder] != 0 }), progress)
		for _, folder := range folders {
			if next[folder] != 0 {
				a.addFolder(folder)
			}
			for _, name := range listed[folder] {
				add(name)
			}
		}
	}
	listing := known.lastListing() + 1
	for folder, count := range counts {
		if count == perFolder {
			next[folder] = listing
		}
	}
	return histories, next, err
}

// listFolders returns the names of the segments in each folder.
func listFolders(ctx context.Context, archive archiveLister, folders []string, progress func()) (map[string][]string, error) {
	names := make([][]string, len(folders))
	var failed atomic.Bool
	err := cmp.Or(inParallel(len(folders), maxListings, func(i int) error {
		if failed.Load() {
			return nil
		}
		err := archive.ListFolder(ctx, folders[i], func(name string) { names[i] = append(names[i], name) })
		if err != nil {
			failed.Store(true)
		}
		progress()
		return err
	})...)
	listed := map[string][]string{}
	for i, folder := range folders {
		listed[folder] = names[i]
	}
	return listed, err
}

// trusted returns the existing folders that are known to be complete and need not be listed now. It
// never includes the first folder, of which retention may have removed a part.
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

// firstFolderFor returns the WAL folder of the newest backup in the past of position own, or "". A
// standby at own needs no earlier folder.
func (a *walArchive) firstFolderFor(own wal.Lineage) string {
	line := Lineage(append(slices.Clone(own.Ancestors), wal.Branch{Timeline: own.Timeline, End: ^wal.LSN(0)}))
	for _, b := range slices.Backward(a.backups) {
		if own.System == a.Database.System() && b.Start != 0 && b.stop <= own.LSN && line.timelineAt(b.stop-1) == b.Timeline {
			return b.Archive.Start[:pgbackrest.FolderLength]
		}
	}
	return ""
}
