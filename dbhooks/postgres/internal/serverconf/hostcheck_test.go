package serverconf

import (
	"os"
	"path/filepath"
	"testing"
)

func TestUnusablePathsAreReported(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.Symlink("/nowhere", filepath.Join(dir, "link")); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		path            string
		created, usable bool
	}{
		{".", false, true}, {"new", true, true}, {"new", false, false}, {"new/log", true, false}, {"link", false, true},
	} {
		if why := describeAccess(filepath.Join(dir, tt.path), tt.created); (why == "") != tt.usable {
			t.Errorf("%+v: got %q", tt, why)
		}
	}
	for _, unknown := range []string{"", "log", "@abstract", "/tmp/nowhere/log", "/home/nobody/log"} {
		if why := describeUnusable(unknown, false); why != "" {
			t.Errorf("%q cannot be checked, but got %q", unknown, why)
		}
	}
}

func TestLacksHugePages(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if lacksHugePages(dir) {
		t.Error("no pool is visible, but pages are said to be lacking")
	}
	pool := filepath.Join(dir, "hugepages-2048kB")
	if err := os.Mkdir(pool, 0o700); err != nil {
		t.Fatal(err)
	}
	for counts, want := range map[[2]string]bool{{"0\n", "0\n"}: true, {"9\n", "0\n"}: false, {"0\n", "9\n"}: false} {
		for i, name := range []string{"nr_hugepages", "nr_overcommit_hugepages"} {
			if err := os.WriteFile(filepath.Join(pool, name), []byte(counts[i]), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got := lacksHugePages(dir); got != want {
			t.Errorf("%q: got %v, want %v", counts, got, want)
		}
	}
}
