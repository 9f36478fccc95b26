// Package testfiles creates files for the engine's tests.
package testfiles

import (
	"os"
	"path/filepath"
	"testing"
)

// Write creates files under root, from their relative paths and their contents.
func Write(t *testing.T, root string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
