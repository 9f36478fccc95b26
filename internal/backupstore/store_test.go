package backupstore_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"ferryman/internal/backupstore"
	"ferryman/internal/backupstore/s3"
	"ferryman/internal/testing/s3test"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err, kind error, text string) {
	t.Helper()
	if err == nil || kind != nil && !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got error %v, want %v with %q", err, kind, text)
	}
}

// noise returns incompressible data that are the same for the same size.
func noise(size int64) io.Reader { return io.LimitReader(rand.NewChaCha8([32]byte{}), size) }

func read(t *testing.T, store backupstore.Store, name string) []byte {
	t.Helper()
	body, err := store.Get(t.Context(), name)
	must(t, err)
	defer body.Close()
	content, err := io.ReadAll(body)
	must(t, err)
	return content
}

func write(t *testing.T, store backupstore.Store, name string, content []byte) {
	t.Helper()
	must(t, store.Put(t.Context(), name, bytes.NewReader(content), 0))
}

func TestDirectory(t *testing.T) {
	t.Parallel()
	testStore(t, func(t *testing.T) backupstore.Store { return backupstore.Dir{Root: t.TempDir(), Folder: "orders"} })
}

func TestMissingDirectoryIsNotCreated(t *testing.T) {
	t.Parallel()
	root := filepath.Join(t.TempDir(), "unmounted")
	_, err := backupstore.Open(t.Context(), backupstore.Dir{Root: root}, writer)
	wantError(t, err, nil, "create or mount it")
	if _, err := os.Stat(root); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("stat %s: %v, want no such file", root, err)
	}
}

func TestS3NeedsExplicitSettings(t *testing.T) {
	t.Parallel()
	for text, change := range map[string]func(*s3.Config){
		"endpoint": func(c *s3.Config) { c.Endpoint = "" },
		"https://": func(c *s3.Config) { c.Endpoint = "store.test" },
		"region":   func(c *s3.Config) { c.Region = "" },
		"key":      func(c *s3.Config) { c.SecretAccessKey = "" },
	} {
		cfg := s3.Config{Endpoint: "https://store.test", Region: "r", Bucket: "b", AccessKeyID: "i", SecretAccessKey: "s"}
		change(&cfg)
		_, err := s3.New(cfg)
		wantError(t, err, nil, text)
	}
}

func TestS3(t *testing.T) {
	server := s3test.Start(t, "")
	ca := filepath.Join(t.TempDir(), "ca.pem")
	must(t, os.WriteFile(ca, []byte(server.CA), 0o600))
	open := func(t *testing.T, change func(*s3.Config)) backupstore.Store {
		cfg := s3.Config{
			Endpoint: server.Endpoint, Region: s3test.Region, Bucket: s3test.Bucket, Prefix: t.Name(), CAFile: ca,
			AccessKeyID: s3test.AccessKeyID, SecretAccessKey: s3test.SecretAccessKey,
		}
		change(&cfg)
		store, err := s3.New(cfg)
		must(t, err)
		t.Cleanup(store.Close)
		return store
	}
	testStore(t, func(t *testing.T) backupstore.Store { return open(t, func(*s3.Config) {}) })

	t.Run("several parts without TLS", func(t *testing.T) {
		store := open(t, func(c *s3.Config) { c.Endpoint = server.PlainEndpoint })
		content, _ := io.ReadAll(noise(20 << 20))
		write(t, store, "large", content)
		if !bytes.Equal(read(t, store, "large"), content) {
			t.Error("the object differs from what was stored")
		}
	})
	for text, change := range map[string]func(*s3.Config){
		"rejected the keys": func(c *s3.Config) { c.SecretAccessKey = "wrong" },
		"create it first":   func(c *s3.Config) { c.Bucket = "missing" },
		"the CA file":       func(c *s3.Config) { c.CAFile = "" },
	} {
		t.Run(text, func(t *testing.T) {
			_, err := backupstore.Open(t.Context(), open(t, change), writer)
			wantError(t, err, nil, text)
		})
	}
	t.Run("outage", func(t *testing.T) {
		repo := openRepository(t, open(t, func(*s3.Config) {}), writer)
		m := backUp(t, repo, map[string]int64{"data": 10})
		server.Stop()
		_, err := repo.List(t.Context())
		wantError(t, err, nil, "connection refused")
		if err := repo.Download(t.Context(), m, t.TempDir(), func(int64) {}); err == nil ||
			errors.Is(err, backupstore.ErrDamaged) {
			t.Errorf("download during the outage: got %v, want a network error", err)
		}
		server.Restart()
		must(t, repo.Download(t.Context(), m, t.TempDir(), func(int64) {}))
	})
}

// testStore runs the tests that every kind of store must pass.
func testStore(t *testing.T, newStore func(*testing.T) backupstore.Store) {
	for name, test := range map[string]func(*testing.T, backupstore.Store){
		"objects": testObjects, "interrupted uploads": testInterruptedUploads,
		"round trip": testRoundTrip, "passphrases": testPassphrases, "owners": testOwners,
		"damage": testDamage, "unfinished backups": testUnfinishedBackups,
		"renewal": testRenewal, "only a backup's objects": testOnlyBackupObjects,
	} {
		t.Run(name, func(t *testing.T) { test(t, newStore(t)) })
	}
}

func testObjects(t *testing.T, store backupstore.Store) {
	ctx := t.Context()
	_, err := store.Get(ctx, "a/one")
	wantError(t, err, fs.ErrNotExist, "")
	must(t, store.Create(ctx, "a/one", []byte("first")))
	wantError(t, store.Create(ctx, "a/one", []byte("second")), fs.ErrExist, "")
	write(t, store, "ab/other", []byte("x"))

	broken := io.MultiReader(strings.NewReader("half"), iotest.ErrReader(io.ErrUnexpectedEOF))
	wantError(t, store.Put(ctx, "a/one", broken, 0), nil, "unexpected EOF")
	if got := read(t, store, "a/one"); string(got) != "first" {
		t.Errorf("got %q after failed writes, want the first content", got)
	}
	objects, err := store.List(ctx, "a")
	if err != nil || len(objects) != 1 || objects[0].Name != "a/one" || objects[0].Size != 5 {
		t.Errorf("List: got %v, %v; want only a/one with 5 bytes", objects, err)
	}
	must(t, errors.Join(store.Remove(ctx, "a/one"), store.Remove(ctx, "a/one")))
	if objects, err := store.List(ctx, "a"); err != nil || len(objects) > 0 {
		t.Errorf("List after Remove: got %v, %v", objects, err)
	}
}

func testInterruptedUploads(t *testing.T, store backupstore.Store) {
	for _, abort := range []bool{false, true} {
		from, to := io.Pipe()
		stored := make(chan error)
		go func() { stored <- store.Put(context.Background(), "a/slow", from, 0) }()
		_, err := to.Write([]byte("begun"))
		must(t, err)
		must(t, store.AbortUploads(t.Context(), "a", func(folder string) bool { return abort && folder == "a" }))
		to.Close()
		if err := <-stored; (err != nil) != abort {
			t.Errorf("aborted: %t; Put returned %v", abort, err)
		}
	}
}
