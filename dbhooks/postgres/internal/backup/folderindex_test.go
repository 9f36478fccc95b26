package backup

import (
	"os"
	"path/filepath"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/internal/backupstore"
)

func TestNewProcessListsOnlyUnindexedFolders(t *testing.T) {
	t.Parallel()
	const folders = 10 * recheckedFolders
	r := dbhooks.Repository{Path: t.TempDir(), Name: "shop"}
	d, archive := pgbackrest.Database{ID: 1, SystemID: 7, Version: "15"}, newCountingArchive(folders)
	newProcess := func() *Manager {
		return &Manager{openStore: func(dbhooks.Repository) (backupstore.Store, func(), error) {
			return backupstore.Dir{Root: r.Path}, func() {}, nil
		}}
	}
	list := func(m *Manager, d pgbackrest.Database, wantRequests int) {
		t.Helper()
		known, err := m.knownFolders(t.Context(), r, d)
		if got := archive.list(t, "", &known); err != nil || got != 4*folders || archive.requests != wantRequests {
			t.Errorf("got %d segments with %d requests, %v; want %d with %d", got, archive.requests, err, 4*folders, wantRequests)
		}
		m.folders.set(r, d, known)
	}
	save := func(m *Manager) {
		t.Helper()
		if err := m.updateFolderIndex(t.Context(), r); err != nil {
			t.Fatal(err)
		}
	}
	const all, few = folders + 1, recheckedFolders + 2
	former, owner := newProcess(), newProcess()
	list(former, d, all)
	save(former)
	list(owner, d, few)
	save(owner)
	save(former)
	if known, err := newProcess().knownFolders(t.Context(), r, d); err != nil || known.lastListing() != 2 {
		t.Errorf("got listing %d, %v; want the newer one to be kept", known.lastListing(), err)
	}
	list(newProcess(), pgbackrest.Database{ID: 1, SystemID: 8, Version: "15"}, all)
	if err := os.Truncate(filepath.Join(r.Path, owner.folderIndexPath(r)), 100); err != nil {
		t.Fatal(err)
	}
	list(newProcess(), d, all)
}
