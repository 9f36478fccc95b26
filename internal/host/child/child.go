// Package child starts child processes and decides when they end: with their context, with this
// process, or not at all. No other package sets process attributes.
//
// Linux sends a parent-death signal when the thread that started the child exits, not the process,
// and Go ends a thread whenever a goroutine exits while locked to it. [Cmd] therefore reserves the
// starting thread until the child has been reaped.
package child

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"time"
)

// Options describe a child's relation to this process. The zero value behaves like os/exec.
type Options struct {
	// OnParentDeath is sent to the child when this process exits or executes another program. It
	// has no effect on systems other than Linux.
	OnParentDeath syscall.Signal
	// OnCancel is sent when the context is done. The default is SIGKILL.
	OnCancel syscall.Signal
	// Group gives the child a process group of its own, all of which receives OnCancel.
	Group bool
	// Session gives the child a session of its own, without a terminal. It excludes Group.
	Session bool
	// User is the child's user and groups, or nil for those of this process.
	User *syscall.Credential
	// WaitDelay is [exec.Cmd.WaitDelay].
	WaitDelay time.Duration
}

// Cmd is an [exec.Cmd] whose methods honor its Options.
type Cmd struct {
	*exec.Cmd
	release func() // frees the thread that Start reserved
}

// Command is like [exec.CommandContext].
func Command(ctx context.Context, o Options, program string, args ...string) *Cmd {
	c := &Cmd{Cmd: exec.CommandContext(ctx, program, args...), release: func() {}}
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: o.Group, Setsid: o.Session, Credential: o.User}
	setDeathSignal(c.SysProcAttr, o.OnParentDeath)
	signal := cmp.Or(o.OnCancel, syscall.SIGKILL)
	c.WaitDelay, c.Cancel = o.WaitDelay, func() error {
		if o.Group {
			return c.SignalGroup(signal)
		}
		return c.Process.Signal(signal)
	}
	return c
}

// Tool returns a command whose whole process group is killed when ctx is done. If this process
// dies, only the command itself is killed.
func Tool(ctx context.Context, waitDelay time.Duration, program string, args ...string) *Cmd {
	return Command(ctx, Options{OnParentDeath: syscall.SIGKILL, Group: true, WaitDelay: waitDelay}, program, args...)
}

// Start starts the child from a thread that stays reserved until Wait returns.
func (c *Cmd) Start() error {
	started, reaped := make(chan error), make(chan struct{})
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := c.Cmd.Start()
		if started <- err; err == nil {
			<-reaped
		}
	}()
	err := <-started
	if err == nil {
		c.release = sync.OnceFunc(func() { close(reaped) })
	}
	return err
}

// StartExpendable is like Start, and asks the kernel to kill the child before the database if
// memory runs out.
func (c *Cmd) StartExpendable() error {
	err := c.Start()
	if err == nil {
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", c.Process.Pid), []byte("1000"), 0) // best effort
	}
	return err
}

// Wait is [exec.Cmd.Wait].
func (c *Cmd) Wait() error {
	defer c.release()
	return c.Cmd.Wait()
}

// Run is [exec.Cmd.Run].
func (c *Cmd) Run() error {
	if err := c.Start(); err != nil {
		return err
	}
	return c.Wait()
}

// Output is [exec.Cmd.Output].
func (c *Cmd) Output() ([]byte, error) { return onReservedThread(c.Cmd.Output) }

// CombinedOutput is [exec.Cmd.CombinedOutput].
func (c *Cmd) CombinedOutput() ([]byte, error) { return onReservedThread(c.Cmd.CombinedOutput) }

func onReservedThread(run func() ([]byte, error)) ([]byte, error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	return run()
}

// SignalGroup signals the process group of a child that was started with [Options.Group].
func (c *Cmd) SignalGroup(signal syscall.Signal) error { return syscall.Kill(-c.Process.Pid, signal) }
