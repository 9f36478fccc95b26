package systemd

import (
	"context"

	"ferryman/internal/host/proc"
)

// ProcessAlive reports whether a process with that PID exists and has not exited.
func ProcessAlive(pid int) bool {
	s, err := proc.ReadStat(pid)
	return err == nil && !s.Exited()
}

// WaitGone waits until the process that currently has this PID exits.
func WaitGone(ctx context.Context, pid int) error {
	s, err := proc.ReadStat(pid)
	if isProcessGone(err) {
		return nil
	}
	if err != nil {
		return err
	}
	return process(s.ID).wait(ctx)
}

// ReplaceSave makes s call save instead of writing records.
func ReplaceSave(s *Supervisor, save func() error) {
	s.save = func(record, string) error { return save() }
}
