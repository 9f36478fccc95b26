// Package filelock takes exclusive flock(2) locks, which the kernel releases however their holder
// exits. Agents of other releases and shell scripts lock the same files, so the kind of lock is
// part of Ferryman's stored formats.
package filelock

import (
	"errors"
	"os"
	"syscall"
)

// ErrLocked means that the file is locked through another open file, in any process.
var ErrLocked error = syscall.EWOULDBLOCK

// File is an open file that can be locked.
type File struct{ *os.File }

// Open opens or creates a lock file without locking it.
func Open(path string) (*File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	return &File{f}, nil
}

// Lock opens or creates path and waits for its lock.
func Lock(path string) (*File, error) { return openLocked(path, (*File).Lock) }

// TryLock is like Lock, but returns [ErrLocked] instead of waiting.
func TryLock(path string) (*File, error) { return openLocked(path, (*File).TryLock) }

func openLocked(path string, lock func(*File) error) (*File, error) {
	f, err := Open(path)
	if err != nil {
		return nil, err
	}
	if err := lock(f); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// Lock waits for the lock.
func (f *File) Lock() error { return f.flock(syscall.LOCK_EX) }

// TryLock is like Lock, but returns [ErrLocked] instead of waiting.
func (f *File) TryLock() error { return f.flock(syscall.LOCK_EX | syscall.LOCK_NB) }

// Close unlocks the file explicitly, because a child shares the lock between fork and exec.
func (f *File) Close() error { return errors.Join(f.flock(syscall.LOCK_UN), f.File.Close()) }

func (f *File) flock(how int) error {
	for {
		if err := syscall.Flock(int(f.Fd()), how); !errors.Is(err, syscall.EINTR) {
			return err
		}
	}
}
