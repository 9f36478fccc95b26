// Package wait provides cancelable delays and the agent's standard retry intervals.
package wait

import (
	"context"
	"math/rand/v2"
	"time"
)

// The bounds of the backoff for operations that are retried until they succeed.
const (
	MinRetry = 200 * time.Millisecond
	MaxRetry = 3 * time.Second
)

// Sleep returns true after d, or false as soon as ctx is done.
func Sleep(ctx context.Context, d time.Duration) bool {
	ForChange(ctx, nil, d)
	return ctx.Err() == nil
}

// phase keeps the processes of a host from waking at the same moments and competing for the CPU.
var phase = rand.N(time.Minute)

// Tick returns the time until this process's next multiple of period, which is at most period.
// Loops that sleep until then share their wake-ups, which are the main cost of polling.
func Tick(period time.Duration) time.Duration {
	// Counting from the minute keeps a period such as a third of a second in step with the seconds.
	return period - (time.Duration(time.Now().UnixNano())+phase)%time.Minute%period
}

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
