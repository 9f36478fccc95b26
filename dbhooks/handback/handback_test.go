package handback

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func read(path string) string {
	raw, _ := os.ReadFile(path)
	return string(raw)
}

func TestPlanDetectsPathsDeletedWithFerrymansPackage(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"/etc/ferryman/archive.sh %p":            "refused",
		"test -f x && /usr/bin/ferryman status":  "refused",
		"--config=/etc/ferryman/pgbackrest.conf": "refused",
		"/var/lib/ferryman":                      "stays",
		"cp %p '/var/lib/ferryman@b/wal/%f'":     "stays",
		"/var/lib/ferryman-backups/wal":          "free",
		"/srv/var/lib/ferryman/db":               "free",
		"/var/lib/redis/ferryman.conf":           "free",
	} {
		var p Plan
		p.Uses("the setting", text)
		got := map[[2]bool]string{{true, false}: "refused", {false, true}: "stays", {}: "free"}[[2]bool{p.Err() != nil, p.Stays}]
		if got != want {
			t.Errorf("%s: got %q, want %s", text, got, want)
		}
	}
}

func TestWriteKeepsACopyOfEachReplacedVersion(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "db.conf")
	if err := os.WriteFile(path, []byte("original"), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, content := range []string{"first", "second", "second"} {
		var p Plan
		before := read(path)
		p.Write(path, []byte(content), 0o640, "settings")
		if read(path) != before || (len(p.Steps) == 0) != (before == content) {
			t.Errorf("planning %s: the file has %q, and the steps are %q", content, read(path), p.Steps)
		}
		if err := p.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	info, err := os.Stat(path)
	if got := read(path+CopySuffix) + " " + read(path+CopySuffix+".2") + " " + read(path); err != nil ||
		got != "original first second" || info.Mode().Perm()&0o007 != 0 {
		t.Errorf("got %q, %v, %v", got, info, err)
	}
}

func TestProgramPathsDoNotDependOnTheReleaseStore(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	tarball, pkg := filepath.Join(dir, "7.0-abc"), filepath.Join(dir, "package")
	if err := errors.Join(os.MkdirAll(filepath.Join(tarball, "bin"), 0o755), os.Mkdir(pkg, 0o755),
		os.WriteFile(filepath.Join(tarball, "bin/all"), []byte("program"), 0o755),
		os.Symlink("all", filepath.Join(tarball, "bin/server")), os.Symlink("/usr/bin", filepath.Join(pkg, "bin"))); err != nil {
		t.Fatal(err)
	}
	p := Plan{Home: pkg}
	if got := p.Program(filepath.Join(pkg, "bin/server")); got != "/usr/bin/server" || p.CopiesRelease {
		t.Errorf("of a package: got %s", got)
	}
	p = Plan{Home: tarball, Destination: filepath.Join(dir, "standalone")}
	got := p.Program(filepath.Join(tarball, "bin/server"))
	if err := errors.Join(p.Run(t.Context()), os.RemoveAll(tarball)); err != nil || read(got) != "program" || filepath.Base(got) != "server" {
		t.Errorf("of a tarball: got %s, %v", got, err)
	}
}

func TestMoveLeavesALink(t *testing.T) {
	t.Parallel()
	for _, interrupted := range []bool{false, true} {
		from, to := t.TempDir(), filepath.Join(t.TempDir(), "db")
		err := os.WriteFile(filepath.Join(from, "data"), []byte("rows"), 0o600)
		if interrupted {
			err = errors.Join(err, os.Symlink(to, to))
		}
		if err != nil || !CanMove(from, to) {
			t.Fatalf("cannot move: %v", err)
		}
		if err := Move(from, to); err != nil || !IsMoved(from, to) || read(from+"/data")+read(to+"/data") != "rowsrows" {
			t.Errorf("interrupted %t: got %v", interrupted, err)
		}
	}
}
