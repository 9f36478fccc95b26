package systemd

import (
	"context"

	"ferryman/internal/host/proc"
)

// ProcessAlive says whether a process of that pid runs code.
func ProcessAlive(pid int) bool {
	s, err := proc.ReadStat(pid)
	return err == nil && !s.Exited()
}

// WaitGone returns when the process that has this pid now has ended.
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
