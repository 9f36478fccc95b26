package dbhooks_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/dbhooks"
)

func TestPollSlowsDown(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		wait, late time.Duration
		calls      int
	}{
		{50 * time.Millisecond, 2 * time.Millisecond, 30},
		{time.Second, 20 * time.Millisecond, 200},
		{time.Minute, 50 * time.Millisecond, 1500},
	} {
		synctest.Test(t, func(t *testing.T) {
			began, calls := time.Now(), 0
			err := dbhooks.Poll(t.Context(), func(context.Context) (bool, string, error) {
				calls++
				return time.Since(began) >= tt.wait, "", nil
			})
			if late := time.Since(began) - tt.wait; err != nil || late > tt.late || calls > tt.calls {
				t.Errorf("a wait of %s took %d calls and ended %s late: %v", tt.wait, calls, late, err)
			}
		})
	}
}
