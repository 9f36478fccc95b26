package systemd

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"syscall"
	"time"
)

var (
	// ErrNoUnit means that systemd cannot start or does not know the unit. The unit must be
	// installed or unmasked.
	ErrNoUnit = errors.New("no such unit")
	// ErrInUse means that another process already supervises the directory. A second supervisor
	// could start a second database on the same data.
	ErrInUse = errors.New("another agent process already supervises the database from this directory")
	// ErrNotEmpty means that a unit still had live processes at the deadline. The unit must not be
	// considered fenced.
	ErrNotEmpty = errors.New("unit still has processes")
)

// Unit describes how to run a program. [Bus] uses only Name, because systemd has the rest.
type Unit struct {
	Name        string         // letters, digits and ._:@-; ".service" is optional
	Exec        []string       // program and arguments; must stay in the foreground, as with Type=exec
	Env         []string       // KEY=value; nothing is inherited, and INVOCATION_ID is added
	Dir         string         // working directory; "/" when empty
	LogFile     string         // stdout and stderr are appended; defaults to a file next to the record
	StopSignal  syscall.Signal // sent to the main process; SIGTERM when 0
	StopTimeout time.Duration  // idle time after StopSignal before SIGKILL; DefaultStopTimeout when 0
}

// DefaultStopTimeout is the default time that a unit may be idle between the stop signal and
// SIGKILL. A unit that is using the CPU or writing to disk gets more time.
const DefaultStopTimeout = 30 * time.Second

// State is the lifecycle state of a unit.
type State string

const (
	StateStarting State = "starting" // systemd is waiting for readiness
	StateRunning  State = "running"
	StateStopping State = "stopping" // told to stop, or the remaining processes are being killed
	StateStopped  State = "stopped"  // never started, exited successfully, or stopped on request
	StateFailed   State = "failed"   // exited unsuccessfully by itself
)

// UnitStatus is the current status of a unit.
type UnitStatus struct {
	State    State
	Active   bool      // processes may be alive; false guarantees that none is
	PID      int       // of the main process; 0 when there is none
	StartID  string    // changes with each start; "" if never started
	Since    time.Time // time of the start if active, otherwise of the exit; zero if unknown
	Result   string    // of the last exit: success, exit-code, signal, timeout, ..., or ResultUnknown; "" if none
	ExitCode int       // 128+n for signal n; -1 while running or if unknown
	Command  string    // Bus only: ExecStart=, with arguments joined by " " and commands by "; "
	Restart  string    // Bus only: Restart=, followed by RestartForceExitStatus= if set
	Missing  string    // Bus only: why the unit cannot be started, or ""; it can still be stopped
}

const (
	// ResultSuccess is the Result of a program that exited successfully.
	ResultSuccess = "success"
	// ResultUnknown is the Result of a program whose exit status could not be collected.
	ResultUnknown = "unknown"
)

// Ending formats Result with the exit code or signal, such as "exit-code 3" or "signal 9". A unit
// that was stopped on request always counts as a success.
func (s UnitStatus) Ending() string {
	switch {
	case s.State == StateStopped && s.Result != "":
		return ResultSuccess
	case s.Result == "exit-code" && s.ExitCode > 0:
		return fmt.Sprintf("%s %d", s.Result, s.ExitCode)
	case (s.Result == "signal" || s.Result == "core-dump") && s.ExitCode > 128:
		return fmt.Sprintf("%s %d", s.Result, s.ExitCode-128)
	}
	return s.Result
}

// Units runs programs. A program outlives the agent that started it and is restarted only on
// request, because restarts are the planner's decision. All methods are idempotent and safe for
// concurrent use. If ctx is done first, they return its error; the operation continues, and calling
// again is safe.
type Units interface {
	// Start returns once the program is running, or immediately if it already is. A running
	// database is not necessarily ready: ask the engine.
	Start(ctx context.Context, u Unit) error
	// Stop signals the main process, and kills the remaining processes after it exits or times out.
	// It returns when no process remains.
	Stop(ctx context.Context, name string) error
	// Kill kills all processes of the unit. It returns nil only after verifying that none remains,
	// so the unit then counts as fenced.
	Kill(ctx context.Context, name string) error
	// Restart is Stop followed by Start. It changes StartID.
	Restart(ctx context.Context, u Unit) error
	Status(ctx context.Context, name string) (UnitStatus, error)
	// Target returns how to find the unit's processes without this manager. The result is valid
	// until the host reboots.
	Target(ctx context.Context, name string) (Target, error)
	// Changed receives a value when something may have changed. It supports one reader. Wake-ups
	// coalesce, so call Status afterwards.
	Changed() <-chan struct{}
}

var unitName = regexp.MustCompile(`^[A-Za-z0-9@_][A-Za-z0-9@_.:-]{0,199}$`)

func checkName(name string) error {
	if !unitName.MatchString(name) {
		return fmt.Errorf("invalid unit name %q: use up to 200 letters, digits and ._:@-, starting with a letter or digit", name)
	}
	return nil
}
