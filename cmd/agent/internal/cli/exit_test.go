package cli

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"ferryman/agent/config"
	"ferryman/model"
)

func TestExitCode(t *testing.T) {
	t.Parallel()
	tests := []struct {
		err  error
		want int
	}{
		{errors.New("disk full"), ExitFailed},
		{fmt.Errorf("resume: %w: nothing is paused", model.ErrRefused), ExitRefused},
		{fmt.Errorf("x: %w", model.ErrConflict), ExitRefused},
		{fmt.Errorf("x: %w", model.ErrNotLeader), ExitUnreachable},
		{fmt.Errorf("x: %w", context.DeadlineExceeded), ExitUnreachable},
		{config.Problems{{Text: "x"}}, ExitUsage},
		{fmt.Errorf("x: %w", model.ErrInvalid), ExitUsage},
	}
	for _, test := range tests {
		if got := ExitCode(test.err); got != test.want {
			t.Errorf("%v: got %d, want %d", test.err, got, test.want)
		}
	}
}
