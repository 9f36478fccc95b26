package install

import (
	"context"
	"io"
	"math"
	"os"
	"syscall"
	"time"

	"ferryman/internal/host/atomicfile"
)

// Hasten shortens the download delays.
func (s *Store) Hasten(backOff, stallAfter time.Duration) {
	s.backOff, s.stallAfter = backOff, stallAfter
}

// SetDiskFull makes writes of the trial record fail, or succeed again.
func (s *Store) SetDiskFull(full bool) {
	s.write = writeJSON
	if full {
		s.write = func(string, any, os.FileMode, ...atomicfile.Option) error { return syscall.ENOSPC }
	}
}

// Unpack calls unpack with unlimited disk space.
func Unpack(ctx context.Context, r io.Reader, dir string, l Limits) error {
	return unpack(ctx, r, dir, l.orDefault(), math.MaxInt64)
}

// UnpackInto calls unpack with limited disk space.
func UnpackInto(ctx context.Context, r io.Reader, dir string, room int64) error {
	return unpack(ctx, r, dir, Limits{}.orDefault(), room)
}

// Untar is Unpack without the compression.
func Untar(ctx context.Context, r io.Reader, dir string, l Limits) error {
	return untar(ctx, r, dir, l.orDefault(), math.MaxInt64)
}

// Holding exports withExclusions.
var Holding = withExclusions
