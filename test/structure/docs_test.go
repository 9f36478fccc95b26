package structure

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	heading  = regexp.MustCompile(`(?m)^#+ (.+)$`)
	link     = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	noAnchor = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
	fenced   = regexp.MustCompile("(?ms)^```.*?^```")
)

// anchors returns the link targets in a page, as GitHub names them.
func anchors(t *testing.T, path string) map[string]bool {
	t.Helper()
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]bool{}
	for _, m := range heading.FindAllStringSubmatch(fenced.ReplaceAllString(string(raw), ""), -1) {
		all[strings.ReplaceAll(noAnchor.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")] = true
	}
	return all
}

// An operator on call follows links from page to page, so none may be broken.
func TestDocumentationLinksResolve(t *testing.T) {
	t.Parallel()
	pages := []string{"README.md", "CHANGELOG.md"}
	err := filepath.WalkDir("docs", func(path string, _ fs.DirEntry, err error) error {
		if filepath.Ext(path) == ".md" {
			pages = append(pages, path)
		}
		return err
	})
	if err != nil || len(pages) < 10 {
		t.Fatalf("got %d pages, %v", len(pages), err)
	}
	for _, page := range pages {
		raw, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range link.FindAllStringSubmatch(string(raw), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			path, anchor, _ := strings.Cut(m[1], "#")
			target := page
			if path != "" {
				target = filepath.Join(filepath.Dir(page), path)
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s: the link %s leads nowhere", page, m[1])
			} else if anchor != "" && !anchors(t, target)[anchor] {
				t.Errorf("%s: the link %s leads to no heading of %s", page, m[1], target)
			}
		}
	}
}

// Readers cannot find a page that no index lists.
func TestDocumentationPagesAreIndexed(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile("docs/README.md")
	if err != nil {
		t.Fatal(err)
	}
	pages, err := filepath.Glob("docs/*/*.md")
	if err != nil || len(pages) < 10 {
		t.Fatalf("got %v, %v", pages, err)
	}
	for _, page := range pages {
		name := strings.TrimPrefix(page, "docs/")
		indexed := strings.HasPrefix(name, "decisions/") || strings.HasPrefix(name, "reference/")
		if !indexed && !strings.Contains(string(raw), "]("+name+")") {
			t.Errorf("docs/README.md does not list %s", name)
		}
	}
}

// The guides stay short enough to be read. Details belong in the reference, which has no limit.
func TestGuidesStayShort(t *testing.T) {
	t.Parallel()
	const limit = 36_000
	noGuide := regexp.MustCompile(`^docs/(reference/|development/|decisions/|DESIGN|BENCHMARKS)`)
	words := 0
	err := filepath.WalkDir("docs", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".md" || noGuide.MatchString(path) {
			return err
		}
		raw, err := os.ReadFile(path)
		words += len(strings.Fields(string(raw)))
		return err
	})
	if err != nil || words == 0 || words > limit {
		t.Errorf("the guides have %d words (error: %v), want at most %d; remove repetition, or move details to docs/reference",
			words, err, limit)
	}
}

// An operator reads a release's entry whole before an upgrade.
func TestChangelogEntriesAreShort(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile("CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	for release := range strings.SplitSeq(string(raw), "\n## ") {
		if words := strings.Fields(release); len(words) >= 700 {
			t.Errorf("%s has %d words; keep it under 700, with every upgrade step", words[0], len(words))
		}
	}
}
