package proc

import (
	"errors"
	"time"

	"github.com/prometheus/procfs"
)

// Tick is the unit of times in /proc (USER_HZ).
const Tick = 10 * time.Millisecond

// ID identifies a process within one boot (see [BootID]). A PID alone does not, because the kernel
// reuses PIDs.
type ID struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // ticks of CLOCK_BOOTTIME
}

// Alive reports whether exactly this process is still running. An error means that this is unknown.
func (id ID) Alive() (bool, error) {
	s, err := ReadStat(id.PID)
	if errors.Is(err, ErrGone) {
		return false, nil
	}
	return err == nil && s.ID == id && !s.Exited(), err
}

// Stat is the status of a process or thread, from /proc/PID/stat.
type Stat struct {
	ID
	Name                   string // the program's name, truncated to 15 bytes
	State                  string // one letter; see proc_pid_stat(5)
	Parent, Group, Session int
	Threads                int
	HasTerminal            bool
	CPU                    time.Duration // user and system time
	ChildCPU               time.Duration // the same for children that have been waited for
}

// Exited reports whether the process has exited but has not been reaped. A process whose main
// thread has exited also shows as a zombie, but keeps its files and sockets until the last thread
// exits.
func (s Stat) Exited() bool { return s.State == "X" || s.State == "Z" && s.Threads <= 1 }

// Stopped reports whether the process was stopped by a signal.
func (s Stat) Stopped() bool { return s.State == "T" }

// Blocked reports whether the process is in uninterruptible sleep, usually waiting for a disk.
func (s Stat) Blocked() bool { return s.State == "D" }

// ReadStat returns the status of a process.
func ReadStat(pid int) (Stat, error) { return read(pid, stat) }

func stat(p procfs.Proc) (Stat, error) {
	s, err := p.Stat()
	return Stat{
		ID:   ID{PID: s.PID, Start: s.Starttime},
		Name: s.Comm, State: s.State,
		Parent: s.PPID, Group: s.PGRP, Session: s.Session,
		Threads: s.NumThreads, HasTerminal: s.TTY != 0,
		CPU:      time.Duration(s.UTime+s.STime) * Tick,
		ChildCPU: time.Duration(s.CUTime+s.CSTime) * Tick,
	}, err
}

// Exited reports whether the process is gone or a zombie. An error means that this is unknown.
func Exited(pid int) (bool, error) {
	s, err := ReadStat(pid)
	if errors.Is(err, ErrGone) {
		return true, nil
	}
	return s.Exited(), err
}

// Threads returns the status of each thread of a process.
func Threads(pid int) ([]Stat, error) {
	return read(pid, func(procfs.Proc) ([]Stat, error) {
		threads, err := procfs.AllThreads(pid)
		var all []Stat
		for _, thread := range threads {
			if s, err := stat(thread); err == nil { // otherwise the thread has exited
				all = append(all, s)
			}
		}
		return all, err
	})
}
