package conf

import (
	"path/filepath"
	"sync"
	"testing"

	"ferryman/dbhooks/postgres/internal/fsutil"
)

func TestGenerateConcurrently(t *testing.T) {
	path := filepath.Join(t.TempDir(), PassfileName)
	var writers sync.WaitGroup
	for i := range byte(100) {
		writers.Go(func() {
			if err := fsutil.Generate(path, []byte{i}); err != nil {
				t.Error(err)
			}
		})
	}
	writers.Wait()
}
