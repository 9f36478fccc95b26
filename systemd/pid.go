package systemd

import (
	"context"
	"fmt"
	"os"
	"syscall"

	"ferryman/internal/host/proc"
)

// Process identifies a process within one boot. A PID alone does not, because PIDs are reused.
type Process struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // clock ticks since boot
}

// FindProcess returns the process that currently has this PID.
func FindProcess(pid int) (Process, error) {
	s, err := proc.ReadStat(pid)
	if isProcessGone(err) {
		return Process{}, fmt.Errorf("find process %d: %w", pid, os.ErrNotExist)
	}
	if err != nil {
		return Process{}, fmt.Errorf("find %w", err)
	}
	return Process(s.ID), nil
}

// Kill sends SIGKILL to exactly this process. It succeeds if the process has already exited.
func (p Process) Kill() error { return process(p).signal(syscall.SIGKILL) }

// Wait waits for the process to exit. The process need not be a child of the caller.
func (p Process) Wait(ctx context.Context) error { return process(p).wait(ctx) }
