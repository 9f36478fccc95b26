package dirwatch

import (
	"bytes"
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// Follow starts to watch dir, or continues to, and reads what has happened since the last call. If
// the kernel refuses, nothing is known about the files.
func (w *Watch) Follow(dir string) {
	if w.files == nil {
		fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
		if err != nil {
			return
		}
		w.fd, w.watch, w.files = fd, -1, map[string]State{}
	}
	// The path may lead to another directory now, if it has a symbolic link.
	watch, _ := unix.InotifyAddWatch(w.fd, dir, unix.IN_CREATE|unix.IN_MODIFY|unix.IN_CLOSE_WRITE|
		unix.IN_MOVE|unix.IN_DELETE|unix.IN_EXCL_UNLINK)
	if watch != w.watch {
		_, _ = unix.InotifyRmWatch(w.fd, uint32(w.watch)) // it may be gone already
		w.watch = watch
		clear(w.files)
	}
	var buffer [4096]byte
	for {
		n, err := unix.Read(w.fd, buffer[:])
		if err != nil || n <= 0 {
			return
		}
		// An event is a watch, a mask, a cookie and a length, followed by a padded name.
		for events := buffer[:n]; len(events) >= unix.SizeofInotifyEvent; {
			field := func(i int) uint32 { return binary.NativeEndian.Uint32(events[4*i:]) }
			end := unix.SizeofInotifyEvent + int(field(3))
			if mask := field(1); mask&unix.IN_Q_OVERFLOW != 0 {
				clear(w.files) // a lost event must not leave a file open for ever
			} else if int(field(0)) == w.watch {
				w.record(string(bytes.TrimRight(events[unix.SizeofInotifyEvent:end], "\x00")), mask)
			}
			events = events[end:]
		}
	}
}

func (w *Watch) record(name string, mask uint32) {
	switch {
	case mask&unix.IN_MODIFY != 0:
		w.files[name] = Open
	case mask&unix.IN_CLOSE_WRITE != 0:
		w.files[name] = Closed
	case mask&unix.IN_MOVED_TO != 0:
		w.files[name] = Renamed
	default:
		delete(w.files, name)
	}
}

// Close ends the watch. Follow starts a new one.
func (w *Watch) Close() {
	if w.files != nil {
		_ = unix.Close(w.fd) // nothing was written
		w.files = nil
	}
}
