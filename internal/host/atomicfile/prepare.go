package atomicfile

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

const preparedInfix = ".next-"

// preparedPath depends on the content, so that a concurrent Prepare cannot change what is renamed.
func preparedPath(path string, content []byte) string {
	return fmt.Sprintf("%s%s%.12x", path, preparedInfix, sha256.Sum256(content))
}

func isPrepared(path string, content []byte) bool {
	found, err := os.ReadFile(preparedPath(path, content))
	return err == nil && bytes.Equal(found, content)
}

// Prepare saves the likely next content of path beside it, in place of any earlier one. A [Write]
// of that content with [UsePrepared] then needs one fsync call instead of two.
func Prepare(path string, content []byte, mode fs.FileMode) error {
	if isPrepared(path, content) {
		return nil
	}
	dir := filepath.Dir(path)
	entries, _ := os.ReadDir(dir) // Write reports the error
	for _, entry := range entries {
		if strings.Contains(entry.Name(), filepath.Base(path)+preparedInfix) {
			_ = os.Remove(filepath.Join(dir, entry.Name())) // one that stays does no harm
		}
	}
	return Write(preparedPath(path, content), content, mode)
}

// UsePrepared renames the file from [Prepare], with its mode and owner, if it has the same content.
func UsePrepared() Option { return func(o *options) { o.usePrepared = true } }
