// Package glob finds files below a directory whose own name is not a pattern.
package glob

import (
	"io/fs"
	"os"
	"path/filepath"
)

// In is like filepath.Glob for pattern below dir, but takes dir literally. Users choose the names
// of data directories, and filepath.Glob finds nothing in one such as /srv/db[1].
func In(dir, pattern string) ([]string, error) {
	names, err := fs.Glob(os.DirFS(filepath.Clean(dir)), pattern)
	for i, name := range names {
		names[i] = filepath.Join(dir, name)
	}
	return names, err
}
