//go:build bench

package bench

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// slowDisk delays and records the fsync calls of this process and all its descendants. It uses a
// seccomp filter, which unlike a tracer leaves signals and forks as fast as they are.
type slowDisk struct {
	delay atomic.Int64 // zero between rounds, because creating a database takes a thousand fsyncs

	mu    sync.Mutex
	calls []fsyncCall
}

type fsyncCall struct {
	program, path string
	began, ended  time.Time
}

// isForeign reports whether the database made the call, as opposed to an agent or a guard.
func (c fsyncCall) isForeign() bool { return !strings.HasPrefix(c.program, "ferryman") }

// seccompNotif and seccompResponse are struct seccomp_notif and struct seccomp_notif_resp.
type (
	seccompNotif struct {
		id         uint64
		pid, flags uint32
		nr, arch   uint32
		ip         uint64
		args       [6]uint64
	}
	seccompResponse struct {
		id, value    uint64
		errno, flags uint32
	}
)

// interceptFsyncs installs the filter. It cannot be removed, so its listener runs until the process
// exits.
var interceptFsyncs = sync.OnceValues(func() (*slowDisk, error) {
	const equal = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the call
		{Code: equal, K: unix.SYS_FSYNC, Jt: 3},
		{Code: equal, K: unix.SYS_FDATASYNC, Jt: 2},
		{Code: equal, K: unix.SYS_SYNCFS, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, err
	}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV |
		unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags,
		uintptr(unsafe.Pointer(&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})))
	if errno != 0 {
		return nil, fmt.Errorf("cannot intercept fsync calls, which needs Linux 5.19: %w", errno)
	}
	d := new(slowDisk)
	go d.listen(listener)
	return d, nil
})

func (d *slowDisk) listen(listener uintptr) {
	for {
		n := new(seccompNotif)
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(n)))
		if errors.Is(errno, unix.EINTR) || errors.Is(errno, unix.ENOENT) { // ENOENT: the caller was interrupted
			continue
		} else if errno != 0 {
			panic(fmt.Errorf("cannot receive an fsync call: %w", errno))
		}
		go func() {
			d.hold(n)
			response := &seccompResponse{id: n.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			// This fails only if the caller has been killed.
			_, _, _ = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(response)))
		}()
	}
}

// hold delays and records one call.
func (d *slowDisk) hold(n *seccompNotif) {
	delay := time.Duration(d.delay.Load())
	if delay == 0 {
		return
	}
	began := time.Now()
	program, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", n.pid)) // the caller may have been killed
	path, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", n.pid, n.args[0]))
	time.Sleep(delay - time.Since(began))
	d.mu.Lock()
	defer d.mu.Unlock()
	d.calls = append(d.calls, fsyncCall{strings.TrimSpace(string(program)), path, began, time.Now()})
}

// during runs f with the delay, and returns the calls that were made meanwhile.
func (d *slowDisk) during(delay time.Duration, f func()) (calls []fsyncCall) {
	d.delay.Store(int64(delay))
	f()
	d.delay.Store(0)
	d.mu.Lock()
	defer d.mu.Unlock()
	calls, d.calls = d.calls, nil
	return calls
}

// consecutive returns the longest sequence of non-overlapping fsync calls between from and until.
// Its length is an upper bound on the fsyncs that delayed writes, because it includes calls that
// nothing waited for.
func consecutive(calls []fsyncCall, from, until time.Time) (sequence []fsyncCall) {
	slices.SortFunc(calls, func(a, b fsyncCall) int { return a.ended.Compare(b.ended) })
	for _, call := range calls {
		if !call.began.Before(from) && !call.ended.After(until) {
			sequence, from = append(sequence, call), call.ended
		}
	}
	return sequence
}
