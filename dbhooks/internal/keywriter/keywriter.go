// Package keywriter has the retry loop of the engines' Writer types, with which the demo and the
// tests write to whichever server is the primary.
package keywriter

import (
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman/internal/wait"
)

// Put calls put for one address after another until it succeeds, and returns that address. Each
// round begins with *primary, unless that is empty; put may change it.
func Put(ctx context.Context, key string, primary *string, addrs func() []string, put func(addr string) error) (string, error) {
	last := errors.New("no server addresses are known")
	for {
		round := addrs()
		if *primary != "" {
			round = append([]string{*primary}, round...)
		}
		for _, addr := range round {
			err := put(addr)
			if err == nil {
				return addr, nil
			}
			if ctx.Err() != nil {
				break
			}
			last = fmt.Errorf("%s: %w", addr, err)
		}
		if !wait.Sleep(ctx, 2*time.Millisecond) {
			return "", fmt.Errorf("write %s: %w; last error: %w", key, ctx.Err(), last)
		}
	}
}
