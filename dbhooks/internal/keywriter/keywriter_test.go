package keywriter

import (
	"context"
	"errors"
	"slices"
	"testing"
)

func TestPutTriesThePrimaryFirstAndReportsTheLastCause(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	primary, readOnly := "b", errors.New("read-only")
	var tried []string
	_, err := Put(ctx, "k", &primary, func() []string { return []string{"a", "b"} }, func(addr string) error {
		if tried, primary = append(tried, addr), ""; len(tried) == 4 {
			cancel()
			return ctx.Err()
		}
		return readOnly
	})
	if !slices.Equal(tried, []string{"b", "a", "b", "a"}) || !errors.Is(err, readOnly) || !errors.Is(err, context.Canceled) {
		t.Errorf("tried %q, and got %v", tried, err)
	}
}
