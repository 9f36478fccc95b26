package rpc_test

import (
	"errors"
	"fmt"
	"testing"

	"ferryman/agent/rpc"
	"ferryman/model"
)

// A request can pass through a follower, so its refusal crosses the wire twice.
func TestRefusalIsTrimmedAcrossCalls(t *testing.T) {
	t.Parallel()
	err := fmt.Errorf("%w: n1 is the primary", model.ErrRefused)
	for _, context := range []string{"apply", "connection refused: forward"} {
		err = rpc.FromStatus(rpc.ToStatus(fmt.Errorf("%s: %w", context, err)))
	}
	got := model.TrimRefusal(fmt.Errorf("request: %w", err))
	if want := "refused: n1 is the primary"; got.Error() != want || !errors.Is(got, model.ErrRefused) {
		t.Errorf("got %q, want the refusal %q", got, want)
	}
}
