package filelock

import (
	"errors"
	"path/filepath"
	"syscall"
	"testing"
)

func TestLockIsExclusiveUntilClosed(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	first, err := TryLock(path)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // a failed attempt must not release the lock
		if _, err := TryLock(path); !errors.Is(err, ErrLocked) {
			t.Fatalf("second lock: got %v, want ErrLocked", err)
		}
	}
	inherited, err := syscall.Dup(int(first.Fd())) // as in a child between fork and exec
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(inherited)
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	second, err := TryLock(path)
	if err != nil {
		t.Fatalf("lock after Close: %v", err)
	}
	waited := make(chan error)
	go func() {
		third, err := Lock(path)
		if err == nil {
			err = third.Close()
		}
		waited <- err
	}()
	if err := errors.Join(second.Close(), <-waited); err != nil {
		t.Fatal(err)
	}
}
