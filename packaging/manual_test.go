package packaging_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var markdownLink = regexp.MustCompile(`\]\(([^)#\s]+)[^)]*\)`)

// checkLinks requires every relative link in the Markdown files under dir to resolve inside dir.
func checkLinks(t *testing.T, dir string) {
	t.Helper()
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	links := 0
	err = fs.WalkDir(root.FS(), ".", func(page string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(page) != ".md" {
			return err
		}
		text, err := root.ReadFile(page)
		for _, link := range markdownLink.FindAllStringSubmatch(string(text), -1) {
			if strings.Contains(link[1], "://") {
				continue
			}
			links++
			if _, err := root.Stat(filepath.Join(filepath.Dir(page), link[1])); err != nil {
				t.Errorf("%s links to %s, which the package lacks; see packaging/manual", page, link[1])
			}
		}
		return err
	})
	if err != nil || links == 0 {
		t.Errorf("found %d links: %v", links, err)
	}
}

func TestManualHasNoBrokenLinks(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "manual")
	must(t, "./manual", dir)
	checkLinks(t, dir)
}

func TestPackagedManualHasNoBrokenLinks(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	must(t, "dpkg-deb", "--extract", packages(t, "first", "deb")[0], dir)
	checkLinks(t, filepath.Join(dir, "usr/share/doc/ferryman"))
}
