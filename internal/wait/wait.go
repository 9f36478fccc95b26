// Package wait provides cancelable delays and the agent's standard retry intervals.
package wait

import (
	"context"
	"time"
)

// The bounds of the backoff for operations that are retried until they succeed.
const (
	MinRetry = 200 * time.Millisecond
	MaxRetry = 3 * time.Second
)

// Sleep returns after d, or earlier if ctx is done.
func Sleep(ctx context.Context, d time.Duration) { ForChange(ctx, nil, d) }

// ForChange returns when changed is ready, d has passed or ctx is done.
func ForChange(ctx context.Context, changed <-chan struct{}, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-changed:
	case <-timer.C:
	case <-ctx.Done():
	}
}
