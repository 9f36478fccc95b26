package postgres

import (
	"path/filepath"
	"sync"
	"testing"
)

func TestGenerateConcurrently(t *testing.T) {
	path := filepath.Join(t.TempDir(), passwordName)
	var writers sync.WaitGroup
	for i := range byte(100) {
		writers.Go(func() {
			if err := generate(path, []byte{i}); err != nil {
				t.Error(err)
			}
		})
	}
	writers.Wait()
}
