package dbhooks

import (
	"context"
	"fmt"

	"ferryman/internal/host/proc"
)

// Ended waits until the process has exited or is a zombie. It is meant for a fence that shuts the
// server down, whose parent may not have collected the exit status yet.
func Ended(ctx context.Context, pid int) error {
	return Poll(ctx, func(context.Context) (bool, string, error) {
		exited, err := proc.Exited(pid)
		return exited, fmt.Sprintf("process %d is still running after the shutdown request", pid), err
	})
}
