package backupstore_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"ferryman/internal/backupstore"
)

// manifestCounter counts the manifests that are read, and can refuse them.
type manifestCounter struct {
	backupstore.Store
	read    atomic.Int64
	failure error
}

func (c *manifestCounter) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if strings.HasSuffix(name, "manifest.json") {
		if c.read.Add(1); c.failure != nil {
			return nil, c.failure
		}
	}
	return c.Store.Get(ctx, name)
}

func TestListingReadsOnlyTheManifestsThatTheIndexLacks(t *testing.T) {
	t.Parallel()
	const indexed = 18
	root := t.TempDir()
	store := &manifestCounter{Store: backupstore.Dir{Root: root}}
	repo := openRepository(t, store, writer)
	first := backUp(t, repo, map[string]int64{"data": 1})
	// Copies are quicker than backups, and their IDs cannot collide.
	text, err := os.ReadFile(filepath.Join(root, "backups", first.ID, "manifest.json"))
	must(t, err)
	folder := func(n int) string { return filepath.Join(root, "backups", fmt.Sprintf("20200101-000000-%04d", n)) }
	add := func(n int) {
		must(t, os.CopyFS(folder(n), os.DirFS(filepath.Join(root, "backups", first.ID))))
		renamed := strings.ReplaceAll(string(text), first.ID, filepath.Base(folder(n)))
		must(t, os.WriteFile(filepath.Join(folder(n), "manifest.json"), []byte(renamed), 0o600))
	}
	for n := range indexed {
		add(n)
	}
	must(t, repo.UpdateIndex(t.Context()))
	add(indexed)
	must(t, repo.Remove(t.Context(), filepath.Base(folder(0))))
	must(t, os.Truncate(filepath.Join(folder(1), "manifest.json"), 10))
	must(t, os.Remove(filepath.Join(folder(2), "data.zst")))

	check := func(wantRead int64) {
		t.Helper()
		store.read.Store(0)
		entries, damaged := list(t, repo), 0
		for _, e := range entries {
			if e.Damage != nil {
				damaged++
			}
		}
		if got := store.read.Load(); len(entries) != indexed+1 || damaged != 2 || got != wantRead {
			t.Errorf("got %d backups, %d of them damaged, from %d manifests; want %d, 2 and %d",
				len(entries), damaged, got, indexed+1, wantRead)
		}
	}
	check(2) // the new one and the truncated one
	must(t, os.Truncate(filepath.Join(root, "index.json"), 10))
	check(indexed + 1)
	store.failure = errors.New("no route")
	_, err = repo.List(t.Context())
	wantError(t, err, store.failure, "")
}
