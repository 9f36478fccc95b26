package ndb

import (
	"os"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/sqlserver"
)

func TestDrainExpiresWithoutItsAgent(t *testing.T) {
	t.Parallel()
	for age, want := range map[time.Duration]bool{sqlserver.DrainLife / 2: true, sqlserver.DrainLife: false} {
		s := newSQLNode(local.New(product.NDB, dbhooks.Config{Dir: t.TempDir()}))
		must(t, s.WriteFile(sqlserver.DrainedFile, nil))
		renewed := time.Now().Add(-age)
		must(t, os.Chtimes(s.Path(sqlserver.DrainedFile), renewed, renewed))
		if got := s.drainer.IsDrained(); got != want {
			t.Errorf("%s after the last renewal, drained is %t", age, got)
		}
		must(t, s.drainer.RenewDrain())
		if file, err := os.Stat(s.Path(sqlserver.DrainedFile)); (err == nil && file.ModTime().After(renewed)) != want {
			t.Errorf("after %s: want a renewal: %t", age, want)
		}
	}
}
