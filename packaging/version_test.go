package packaging_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func parseVersion(t *testing.T, version string) []int {
	t.Helper()
	n := make([]int, 3)
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &n[0], &n[1], &n[2]); err != nil {
		t.Fatalf("version %q: %v", version, err)
	}
	return n
}

func TestVersionIsAboveEveryRelease(t *testing.T) {
	t.Parallel()
	var versions []string
	for line := range strings.Lines(must(t, "cat", "../scripts/releases")) {
		if line[0] != '#' {
			_, version, _ := strings.Cut(strings.TrimSpace(line), " ")
			versions = append(versions, version)
		}
	}
	printed := strings.Fields(must(t, "./version")) // a warning may come first
	versions = append(versions, printed[len(printed)-1])
	for i, version := range versions[1:] {
		if slices.Compare(parseVersion(t, version), parseVersion(t, versions[i])) <= 0 {
			t.Errorf("%s is not above release %s; raise the version in cmd/agent/main.go", version, versions[i])
		}
	}
}

func TestVersionRisesWithEachCommit(t *testing.T) {
	t.Parallel()
	needs(t, "git")
	dir := t.TempDir()
	must(t, "mkdir", "-p", dir+"/cmd/agent", dir+"/packaging")
	must(t, "cp", "version", dir+"/packaging")
	must(t, "git", "init", "--quiet", dir)
	for _, commit := range []struct{ source, want string }{
		{"1.2.0-pre", "1.2.0-pre1"}, {"1.2.0-pre", "1.2.0-pre2"}, {"1.2.0", "1.2.0"}, {"1.3.0-pre", "1.3.0-pre4"},
	} {
		source := fmt.Appendf(nil, "var version = %q\n", commit.source)
		if err := os.WriteFile(filepath.Join(dir, "cmd/agent/main.go"), source, 0o600); err != nil {
			t.Fatal(err)
		}
		must(t, "git", "-C", dir, "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgSign=false",
			"commit", "--allow-empty", "--no-verify", "--message=test")
		if got := must(t, dir+"/packaging/version"); got != commit.want+"\n" {
			t.Errorf("got version %q, want %s", got, commit.want)
		}
	}
}
