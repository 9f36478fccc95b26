package shared

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestProtect(t *testing.T) {
	if os.Getuid() != 0 || os.Getenv("FERRYMAN_OWN_NETWORK") == "" {
		t.Skip("needs root and namespaces of its own; run it with scripts/lab/test")
	}
	dir, outside := t.TempDir(), t.TempDir()
	// systemd makes all mounts shared.
	if err := errors.Join(unix.Mount("test", dir, "tmpfs", 0, ""), unix.Mount("", dir, "", unix.MS_SHARED, "")); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }() // TempDir fails otherwise
	const other, own = `{"cluster":"orders-1"}`, `{"cluster":"own-1"}`
	for name, content := range map[string]string{"ferryman/orders/owner.json": other, "backup/orders/data": "", "archive/orders/data": "",
		"cache/owner.json": other, "cache/data": "", "ferryman/own/owner.json": own, "backup/own/data": "",
		// Any cluster can create these.
		"backup/owner.json": other, "ferryman/link/owner.json": other} {
		if err := errors.Join(os.MkdirAll(filepath.Dir(dir+"/"+name), 0o700), os.WriteFile(dir+"/"+name, []byte(content), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink(outside, dir+"/backup/link"); err != nil {
		t.Fatal(err)
	}
	accessTo := func(folder string) Access {
		if _, err := os.Stat(folder + "/data"); os.WriteFile(folder+"/data", nil, 0o600) == nil {
			return Write
		} else if err == nil {
			return Read
		}
		return Hidden
	}
	for _, step := range []Access{Read, Hidden, Hidden, Hidden, Read, Write, Hidden, Write} {
		err := Protect(dir, func(_, owner string) Access { return map[string]Access{"orders-1": step, "own-1": Write}[owner] })
		if err != nil {
			t.Error(err)
		}
		for _, name := range pgBackRestFolders {
			if os.Rename(dir+"/"+name, dir+"/moved") == nil {
				t.Fatalf("the folder %s can be renamed", name)
			}
		}
		for folder, want := range map[string]Access{dir + "/backup/orders": step, dir + "/archive/orders": step, dir + "/cache": step,
			dir + "/backup/own": Write, outside: Write} {
			if got := accessTo(folder); got != want {
				t.Fatalf("after the policy %d, the access to %s is %d; want %d", step, folder, got, want)
			}
		}
	}
}
