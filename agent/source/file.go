package source

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"ferryman/internal/wait"
)

// File is a Source that reads a local file.
type File struct {
	path   string
	every  time.Duration
	told   string // the last error that was returned
	edited atomic.Int64
	answered
}

// Edited returns the file's modification time as of the last read.
func (f *File) Edited() time.Time { return time.Unix(0, f.edited.Load()) }

var _ Source = (*File)(nil)

// DefaultLook is the default polling interval of File.
const DefaultLook = 200 * time.Millisecond

// NewFile returns a source that polls the file at path. An interval of zero means DefaultLook.
func NewFile(path string, every time.Duration) *File {
	if every <= 0 {
		every = DefaultLook
	}
	return &File{path: path, every: every}
}

// Fetch implements [Source]. It reads the whole file on each poll, because time, size and inode do
// not reveal every change. New content counts once two polls agree, which usually skips a partly
// written file; to be safe, replace the file by renaming. Each distinct error is returned only
// once.
func (f *File) Fetch(ctx context.Context, etag string) ([]byte, string, error) {
	var last []byte
	seen := false
	for {
		raw, err := f.read()
		if err == nil {
			f.answered.now()
		}
		switch {
		case err != nil && err.Error() != f.told:
			f.told = err.Error()
			return nil, etag, err
		case err != nil:
			seen = false
		case sum(raw) == etag:
			f.told, seen = "", false
		case seen && bytes.Equal(raw, last):
			f.told = ""
			return raw, sum(raw), nil
		default:
			last, seen = raw, true
		}
		pause := f.every
		if !seen {
			pause = wait.Tick(f.every) // the second look at new content must come a whole interval later
		}
		if !wait.Sleep(ctx, pause) {
			return nil, etag, ctx.Err()
		}
	}
}

func (f *File) read() ([]byte, error) {
	// Without O_NONBLOCK, the open of a named pipe would never return.
	file, err := os.OpenFile(f.path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("cannot read the desired state: %w", err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, fmt.Errorf("cannot read the desired state: %w", err)
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("cannot read the desired state: %s is not a regular file", f.path)
	}
	f.edited.Store(info.ModTime().UnixNano())
	raw, err := readCapped(file, MaxEnvelope)
	if err != nil {
		return nil, fmt.Errorf("cannot read the desired state: %s: %w", f.path, err)
	}
	return raw, nil
}

// ErrTooLarge means that the input exceeded its size limit. The rest was not read.
var ErrTooLarge = errors.New("too large")

func readCapped(r io.Reader, limit int64) ([]byte, error) {
	raw, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err != nil {
		return nil, err
	}
	if int64(len(raw)) > limit {
		return nil, fmt.Errorf("%w: more than %d bytes", ErrTooLarge, limit)
	}
	return raw, nil
}
