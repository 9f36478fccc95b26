package backupstore_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"ferryman/internal/backupstore"
)

// writer has no passphrase, because unlocking a key takes a tenth of a second.
var writer = backupstore.Options{Cluster: "orders-1", Engine: "db", Access: backupstore.Write}

func with(change func(*backupstore.Options)) backupstore.Options {
	o := writer
	change(&o)
	return o
}

func openRepository(t *testing.T, store backupstore.Store, o backupstore.Options) *backupstore.Repository {
	t.Helper()
	repo, err := backupstore.Open(t.Context(), store, o)
	must(t, err)
	return repo
}

func backUp(t *testing.T, repo *backupstore.Repository, sizes map[string]int64) backupstore.Manifest {
	t.Helper()
	upload := repo.Begin()
	for name, size := range sizes {
		must(t, upload.Add(t.Context(), name, size, noise(size)))
	}
	m, err := upload.Commit(t.Context(), backupstore.Origin{Position: 7})
	must(t, err)
	return m
}

func list(t *testing.T, repo *backupstore.Repository) []backupstore.Entry {
	t.Helper()
	entries, err := repo.List(t.Context())
	must(t, err)
	return entries
}

func testRoundTrip(t *testing.T, store backupstore.Store) {
	repo := openRepository(t, store, writer)
	sizes := map[string]int64{"empty": 0, "manifest.json": 3, "sub/dir/data.bin": 300_000}
	first, second := backUp(t, repo, sizes), backUp(t, repo, map[string]int64{"data": 1})
	entries := list(t, repo)
	if len(entries) != 2 || entries[0].ID != first.ID || entries[0].Position != 7 || entries[0].Damage != nil {
		t.Fatalf("got %+v, want %s and %s", entries, first.ID, second.ID)
	}
	dir, done := t.TempDir(), int64(0)
	must(t, repo.Download(t.Context(), entries[0].Manifest, dir, func(n int64) { done += n }))
	for name, size := range sizes {
		want, _ := io.ReadAll(noise(size))
		if got, err := os.ReadFile(filepath.Join(dir, name)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: got %d bytes, %v; want the %d stored bytes", name, len(got), err, size)
		}
	}
	if size, _ := first.Sizes(); done != size {
		t.Errorf("progress reached %d of %d bytes", done, size)
	}
	wantError(t, repo.Download(t.Context(), first, dir, func(int64) {}), os.ErrExist, "")

	first.Files[0].Size = 1 << 50
	wantError(t, repo.Download(t.Context(), first, t.TempDir(), func(int64) {}), backupstore.ErrNoSpace, "1 PiB")

	must(t, repo.Remove(t.Context(), first.ID))
	_, err := repo.Manifest(t.Context(), first.ID)
	wantError(t, err, backupstore.ErrNotFound, "has expired")
	if objects, err := store.List(t.Context(), "backups"); err != nil || len(objects) != 2 {
		t.Errorf("got %v, %v; want only the two objects of %s", objects, err, second.ID)
	}
	_, err = backupstore.Open(t.Context(), store, with(func(o *backupstore.Options) { o.Passphrase = "late" }))
	wantError(t, err, backupstore.ErrWrongKey, "created without encryption")
}

func testPassphrases(t *testing.T, store backupstore.Store) {
	repo := openRepository(t, store, with(func(o *backupstore.Options) { o.Passphrase = "right" }))
	m := backUp(t, repo, map[string]int64{"data": 100_000})
	name := "backups/" + m.ID + "/data.zst.age"
	stored := read(t, store, name)
	if plain, _ := io.ReadAll(noise(100)); bytes.Contains(stored, plain) {
		t.Error("the object contains the plain text")
	}
	must(t, repo.Download(t.Context(), m, t.TempDir(), func(int64) {}))
	stored[len(stored)/2] ^= 1
	write(t, store, name, stored)
	wantError(t, repo.Download(t.Context(), m, t.TempDir(), func(int64) {}), backupstore.ErrDamaged, "decrypt")

	_, err := backupstore.Open(t.Context(), store, writer)
	wantError(t, err, backupstore.ErrWrongKey, "no passphrase is configured")
	_, err = backupstore.Open(t.Context(), store, backupstore.Options{
		Cluster: "orders-2", Engine: "db", Passphrase: "wrong", Access: backupstore.TakeOver,
	})
	wantError(t, err, backupstore.ErrWrongKey, "with which the repository was created")
	backUp(t, repo, map[string]int64{"data": 1}) // the failed takeover changed nothing
}

func testOwners(t *testing.T, store backupstore.Store) {
	ctx := t.Context()
	other := func(access backupstore.Access) backupstore.Options {
		return backupstore.Options{Cluster: "orders-2", Engine: "db", Access: access}
	}
	_, err := backupstore.Open(ctx, store, other(backupstore.Read))
	wantError(t, err, backupstore.ErrNotFound, "check the path")

	old := openRepository(t, store, writer)
	m := backUp(t, old, map[string]int64{"data": 1})
	_, err = backupstore.Open(ctx, store, other(backupstore.Write))
	wantError(t, err, backupstore.ErrNotOwner, "orders-1")
	_, err = backupstore.Open(ctx, store, backupstore.Options{Cluster: "cache-1", Engine: "kv"})
	wantError(t, err, backupstore.ErrNotOwner, "contains db backups")

	reader := openRepository(t, store, other(backupstore.Read))
	wantError(t, reader.Remove(ctx, m.ID), nil, "only for reading")
	wantError(t, reader.Begin().Add(ctx, "data", 1, noise(1)), nil, "only for reading")

	upload := old.Begin()
	must(t, upload.Add(ctx, "data", 1, noise(1)))
	heir := openRepository(t, store, other(backupstore.TakeOver))
	_, err = upload.Commit(ctx, backupstore.Origin{})
	for _, err := range []error{err, old.Remove(ctx, m.ID), old.CleanUp(ctx, time.Now())} {
		wantError(t, err, backupstore.ErrNotOwner, "orders-2")
	}
	if entries := list(t, heir); len(entries) != 1 {
		t.Errorf("got %+v, want only the backup from before the takeover", entries)
	}

	must(t, store.Remove(ctx, "owner.json"))
	_, err = backupstore.Open(ctx, store, writer)
	wantError(t, err, backupstore.ErrNotOwner, "no owner file")
	if entries := list(t, openRepository(t, store, other(backupstore.Read))); len(entries) != 1 {
		t.Errorf("without an owner record: got %+v, want one backup", entries)
	}
}

func testDamage(t *testing.T, store backupstore.Store) {
	ctx, repo := t.Context(), openRepository(t, store, writer)
	m := backUp(t, repo, map[string]int64{"data": 1000})
	name, manifest := "backups/"+m.ID+"/data.zst", "backups/"+m.ID+"/manifest.json"
	stored := read(t, store, name)
	flipped := bytes.Clone(stored)
	flipped[500] ^= 1
	other := backUp(t, repo, map[string]int64{"data": 999})
	for _, c := range []struct {
		content []byte
		listed  bool // the listing shows the damage
		text    string
	}{
		{stored[:600], true, "truncated to 600 of"},
		{flipped, false, "cannot decode"},
		{append(bytes.Clone(stored), stored...), true, "does not match"},
		{read(t, store, "backups/"+other.ID+"/data.zst"), true, "truncated"},
		{nil, true, "is missing"},
	} {
		if must(t, store.Remove(ctx, name)); c.content != nil {
			write(t, store, name, c.content)
		}
		wantError(t, repo.Download(ctx, m, t.TempDir(), func(int64) {}), backupstore.ErrDamaged, c.text)
		if damage := list(t, repo)[0].Damage; (damage != nil) != c.listed {
			t.Errorf("%s: the listing reports %v", c.text, damage)
		}
	}
	text := string(read(t, store, manifest))
	for _, text := range []string{text[:40], strings.Replace(text, `"data"`, `"../data"`, 1)} {
		write(t, store, manifest, []byte(text))
		entries := list(t, repo)
		wantError(t, entries[0].Damage, backupstore.ErrDamaged, "invalid manifest")
		must(t, entries[1].Damage)
	}
}

func testUnfinishedBackups(t *testing.T, store backupstore.Store) {
	ctx, repo := t.Context(), openRepository(t, store, writer)
	complete := backUp(t, repo, map[string]int64{"data": 1})
	write(t, store, "backups/notes/README", []byte("an operator's file"))
	count := func(want int) {
		t.Helper()
		if objects, err := store.List(ctx, "backups"); err != nil || len(objects) != want {
			t.Fatalf("got %v, %v; want %d objects", objects, err, want)
		}
	}

	failed := repo.Begin()
	must(t, failed.Add(ctx, "first", 1, noise(1)))
	wantError(t, failed.Add(ctx, "../escape", 1, noise(1)), nil, "invalid file name")
	cause := errors.New("the source broke")
	wantError(t, failed.Add(ctx, "second", 0, io.MultiReader(noise(300_000), iotest.ErrReader(cause))), cause, "")
	must(t, failed.Abort(ctx))
	count(3)

	slow := repo.Begin()
	must(t, slow.Add(ctx, "data", 1, noise(1)))
	must(t, repo.CleanUp(ctx, time.Now().Add(-time.Hour)))
	count(4)
	if entries := list(t, repo); len(entries) != 1 || entries[0].ID != complete.ID {
		t.Errorf("got %+v, want only the complete backup", entries)
	}
	must(t, repo.CleanUp(ctx, time.Now().Add(time.Hour)))
	count(3)
	_, err := slow.Commit(ctx, backupstore.Origin{})
	wantError(t, err, backupstore.ErrDamaged, "is missing")
}

func testRenewal(t *testing.T, store backupstore.Store) {
	write(t, store, "a/one", []byte("first"))
	must(t, errors.Join(store.Renew(t.Context(), "a/one"), store.Renew(t.Context(), "a/missing")))
	if objects, err := store.List(t.Context(), "a"); err != nil || len(objects) != 1 || string(read(t, store, "a/one")) != "first" {
		t.Errorf("got %v, %v; want only a/one, unchanged", objects, err)
	}
}

// The passphrase and a backup's folder suffice to restore it, and for its cluster to continue.
func testOnlyBackupObjects(t *testing.T, store backupstore.Store) {
	ctx := t.Context()
	o := with(func(o *backupstore.Options) { o.Passphrase = "right" })
	m := backUp(t, openRepository(t, store, o), map[string]int64{"data": 1000})
	key := read(t, store, "key.age")
	must(t, errors.Join(store.Remove(ctx, "key.age"), store.Remove(ctx, "owner.json")))

	other := backupstore.Options{Cluster: "orders-2", Engine: "db", Passphrase: "right", Existed: true}
	must(t, openRepository(t, store, other).Download(ctx, m, t.TempDir(), func(int64) {}))
	_, err := store.Get(ctx, "key.age")
	wantError(t, err, os.ErrNotExist, "")
	other.Access = backupstore.Write
	_, err = backupstore.Open(ctx, store, other)
	wantError(t, err, backupstore.ErrNotOwner, "no owner file")

	o.Existed, o.Passphrase = true, "wrong"
	_, err = backupstore.Open(ctx, store, o)
	wantError(t, err, backupstore.ErrWrongKey, "with which the repository was created")
	o.Passphrase = "right"
	backUp(t, openRepository(t, store, o), map[string]int64{"data": 1})
	write(t, store, "key.age", key[:len(key)-1])
	must(t, openRepository(t, store, o).Download(ctx, m, t.TempDir(), func(int64) {}))
	if !bytes.Equal(read(t, store, "key.age"), key) { // which is the only one that older agents read
		t.Error("key.age was not restored")
	}
}
