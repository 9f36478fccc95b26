package backup

import (
	"testing"
	"testing/synctest"
	"time"

	"ferryman/internal/host/child"
)

func TestBackupIsSentAtALimitedRate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var out child.Tail
		w, began := &pacedWriter{ctx: t.Context(), to: &out, rate: 1 << 20}, time.Now()
		for range 320 {
			_, err := w.Write(make([]byte, 32<<10))
			must(t, err)
		}
		if took := time.Since(began).Round(time.Second); took != 10*time.Second {
			t.Errorf("10 MiB took %s at 1 MiB per second", took)
		}
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
