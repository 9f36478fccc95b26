package guard

import (
	"context"
	"errors"
	"time"
)

// errBusy says that whoever looks did not come back in time.
var errBusy = errors.New("an earlier status query is still running")

// glance is what one looks at for all who ask. However many they are, one looks, and the others
// wait for it.
type glance[T any] struct {
	turn   chan struct{} // has a token in it while somebody looks, who alone uses what follows
	at     time.Time
	seen   T
	failed error
}

func newGlance[T any]() *glance[T] { return &glance[T]{turn: make(chan struct{}, 1)} }

// get returns what was seen at most a moment ago, or looks.
func (g *glance[T]) get(ctx context.Context, moment time.Duration, look func() (T, error)) (T, error) {
	select {
	case g.turn <- struct{}{}:
		defer func() { <-g.turn }()
	case <-ctx.Done():
		var none T
		return none, errBusy
	}
	if g.at.IsZero() || time.Since(g.at) >= moment {
		g.seen, g.failed = look()
		g.at = time.Now()
	}
	return g.seen, g.failed
}
