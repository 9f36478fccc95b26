package harness

import (
	"context"
	"testing"
	"time"

	"ferryman/internal/sandbox"
)

// Eventually calls f until it returns nil, and fails the test after sandbox.Timeout.
func Eventually(t *testing.T, what string, f func() error) {
	t.Helper()
	Poll(t, 10*time.Millisecond, what, f)
}

// Poll is like Eventually, with the given interval between calls.
func Poll(t *testing.T, every time.Duration, what string, f func() error) {
	t.Helper()
	PollFor(t, sandbox.Timeout, every, what, f)
}

// PollFor is like Poll, with the given time limit.
func PollFor(t *testing.T, limit, every time.Duration, what string, f func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	ticker := time.NewTicker(every)
	defer ticker.Stop()
	for {
		err := f()
		if err == nil {
			return
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			t.Fatalf("%s: %v", what, err)
		}
	}
}

// Soon is like Eventually, with an interval that suits lab hosts.
func Soon(t *testing.T, what string, f func() error) {
	t.Helper()
	Poll(t, 250*time.Millisecond, what, f)
}
