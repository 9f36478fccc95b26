// Package proc reads information about processes from Linux's /proc.
//
// Functions that take a PID distinguish a process that does not exist ([ErrGone]) from one that
// the caller is not allowed to inspect ([ErrHidden]). They return zero values with any error, and
// read only the files of that process, so they are cheap enough for polling.
package proc

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/prometheus/procfs"
)

var (
	// ErrGone means that the process does not exist.
	ErrGone = errors.New("no such process")
	// ErrHidden means that the process exists, but the information is not available to the caller:
	// the process has another user or group, or /proc is mounted with hidepid. If the kernel denied
	// access, rather than hiding the process altogether, the error also matches [fs.ErrPermission].
	ErrHidden = errors.New("not permitted to inspect the process in /proc")
)

// mounted is /proc. procfs.NewProc would examine the mount point again at each call.
var mounted = sync.OnceValues(procfs.NewDefaultFS)

// read calls get for a process and classifies its error.
func read[T any](pid int, get func(procfs.Proc) (T, error)) (T, error) {
	var zero T
	for retried := false; ; retried = true {
		v := zero
		var p procfs.Proc
		dir, err := mounted()
		if err == nil {
			p, err = dir.Proc(pid)
		}
		if err == nil {
			v, err = get(p)
		}
		switch {
		case err == nil:
			return v, nil
		case errors.Is(err, fs.ErrPermission):
			err = fmt.Errorf("%w: %w", ErrHidden, err)
		case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ESRCH):
		case !Exists(pid):
			err = ErrGone
		case !retried:
			continue // the PID may have been reused just now
		case p.PID == 0:
			err = ErrHidden // the process has no directory in /proc
		}
		return zero, fmt.Errorf("process %d: %w", pid, err)
	}
}

func path(pid int, elem ...string) string {
	return filepath.Join(procfs.DefaultMountPoint, strconv.Itoa(pid), filepath.Join(elem...))
}

// Exists reports whether a process has this PID, including a zombie or a hidden process.
func Exists(pid int) bool {
	if pid <= 0 || pid != int(int32(pid)) {
		return false // kill(2) would address a process group, or another process
	}
	return !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH)
}

// All returns the PIDs of all visible processes.
func All() ([]int, error) {
	procs, err := procfs.AllProcs()
	pids := make([]int, len(procs))
	for i, p := range procs {
		pids[i] = p.PID
	}
	return pids, err
}

// Children returns the PIDs of the children of a process, including zombies.
func Children(pid int) ([]int, error) {
	return read(pid, func(procfs.Proc) ([]int, error) {
		threads, err := procfs.AllThreads(pid)
		if err != nil {
			return nil, err
		}
		var children []int
		for _, thread := range threads {
			list, err := os.ReadFile(path(pid, "task", strconv.Itoa(thread.PID), "children"))
			if err != nil { // the kernel lacks CONFIG_PROC_CHILDREN, or the thread has exited
				return scanChildren(pid)
			}
			for word := range strings.FieldsSeq(string(list)) {
				if child, err := strconv.Atoi(word); err == nil {
					children = append(children, child)
				}
			}
		}
		return children, nil
	})
}

func scanChildren(parent int) ([]int, error) {
	pids, err := All()
	var children []int
	for _, pid := range pids {
		if s, err := ReadStat(pid); err == nil && s.Parent == parent {
			children = append(children, pid)
		}
	}
	return children, err
}

// Cmdline returns the arguments of a process. There are none for a zombie or a kernel thread, and
// briefly during an exec.
func Cmdline(pid int) ([]string, error) { return read(pid, procfs.Proc.CmdLine) }

// Title returns the first argument of a process, which servers overwrite with their status. It
// returns "" if the argument cannot be read.
func Title(pid int) string {
	if args, _ := Cmdline(pid); len(args) > 0 {
		return args[0]
	}
	return ""
}

// Cwd returns the working directory of a process, or [ErrGone] for a zombie.
func Cwd(pid int) (string, error) { return readLink(pid, procfs.Proc.Cwd) }

// Executable returns the path of the program that a process runs, or [ErrGone] for a zombie or a
// kernel thread. The kernel appends " (deleted)" if the file has been removed.
func Executable(pid int) (string, error) { return readLink(pid, procfs.Proc.Executable) }

func readLink(pid int, get func(procfs.Proc) (string, error)) (string, error) {
	return read(pid, func(p procfs.Proc) (string, error) {
		target, err := get(p)
		if err == nil && target == "" {
			err = ErrGone
		}
		return target, err
	})
}

// InDir reports whether dir is known to be the working directory of a process. It compares inodes,
// because a process in a container can have the same path for another directory.
func InDir(pid int, dir string) bool {
	cwd, err := os.Stat(path(pid, "cwd"))
	if err != nil {
		return false
	}
	want, err := os.Stat(dir)
	return err == nil && os.SameFile(cwd, want)
}

// IO returns the I/O counters of a process.
func IO(pid int) (procfs.ProcIO, error) { return read(pid, procfs.Proc.IO) }

// VoluntarySwitches returns how often a process has blocked. Unlike [IO], it is available for the
// processes of other users.
func VoluntarySwitches(pid int) (uint64, error) {
	status, err := read(pid, procfs.Proc.NewStatus)
	return status.VoluntaryCtxtSwitches, err
}

// Cgroups returns the control group path of a process in each hierarchy.
func Cgroups(pid int) ([]string, error) {
	groups, err := read(pid, procfs.Proc.Cgroups)
	var paths []string
	for _, g := range groups {
		paths = append(paths, g.Path)
	}
	return paths, err
}

// SendQueues returns the number of unacknowledged bytes for each TCP peer that has any, in the
// network namespace of a process. It works for the processes of other users.
func SendQueues(pid int) (map[netip.AddrPort]uint64, error) {
	return read(pid, func(procfs.Proc) (map[netip.AddrPort]uint64, error) {
		dir, err := procfs.NewFS(path(pid))
		if err != nil {
			return nil, err
		}
		//lint:ignore SA1019 netlink cannot query the namespace of another process
		v4, err := dir.NetTCP()
		if err != nil {
			return nil, err
		}
		//lint:ignore SA1019 netlink cannot query the namespace of another process
		v6, err := dir.NetTCP6()
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // IPv6 can be disabled
			return nil, err
		}
		queues := map[netip.AddrPort]uint64{}
		for _, socket := range append(v4, v6...) {
			if ip, ok := netip.AddrFromSlice(socket.RemAddr); ok && socket.TxQueue > 0 {
				queues[netip.AddrPortFrom(ip.Unmap(), uint16(socket.RemPort))] += socket.TxQueue
			}
		}
		return queues, nil
	})
}
