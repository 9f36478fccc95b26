// Package fake is an in-memory service manager for tests in virtual time. Its programs are Go
// values, not processes.
package fake

import (
	"context"
	"fmt"
	"sync"
	"syscall"
	"time"

	"ferryman/systemd"
)

// Program is what a unit runs.
type Program interface {
	// Start receives the unit's command. An error counts as an immediate failure. The program may
	// call exit later, but not from within Start.
	Start(exec []string, exit func(code int)) error
	// Stop stops the program and waits for it.
	Stop()
}

// kill simulates a crash. A program with a Kill method loses what only a clean stop would keep.
func (n *unit) kill() {
	if p, ok := n.program.(interface{ Kill() }); ok {
		p.Kill()
		return
	}
	n.program.Stop()
}

func (n *unit) stop() { n.program.Stop() }

// Units implements [systemd.Units] for one simulated host. It outlives the host's agent.
type Units struct {
	// StopTakes is how long a graceful stop lasts; read at each Stop.
	StopTakes time.Duration

	changed chan struct{}

	mu    sync.Mutex
	units map[string]*unit
}

type unit struct {
	program Program
	status  systemd.UnitStatus
	starts  int
}

var _ systemd.Units = (*Units)(nil)

// New returns a manager without units.
func New() *Units {
	return &Units{changed: make(chan struct{}, 1), units: map[string]*unit{}}
}

// Install makes name a unit that runs p.
func (u *Units) Install(name string, p Program) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.units[name] = &unit{program: p, status: systemd.UnitStatus{State: systemd.StateStopped, ExitCode: -1}}
}

// Mask prevents the unit from starting until it is installed again. A running program continues.
func (u *Units) Mask(name string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.units[name].status.Missing = "it is masked"
	u.wake()
}

// Starts returns the number of times that the unit was started.
func (u *Units) Starts(name string) int {
	u.mu.Lock()
	defer u.mu.Unlock()
	if n := u.units[name]; n != nil {
		return n.starts
	}
	return 0
}

// Exit simulates a crash of the unit's program.
func (u *Units) Exit(name string, code int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if n := u.units[name]; n != nil && n.status.Active {
		n.kill()
		u.ended(n, systemd.StateFailed, "exit-code", code)
	}
}

// Crash simulates a crash of the host.
func (u *Units) Crash() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, n := range u.units {
		if n.status.Active {
			n.kill()
			u.ended(n, systemd.StateStopped, systemd.ResultUnknown, -1)
		}
	}
}

// Changed implements [systemd.Units].
func (u *Units) Changed() <-chan struct{} { return u.changed }

// Start implements [systemd.Units].
func (u *Units) Start(ctx context.Context, want systemd.Unit) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	n := u.units[want.Name]
	if n == nil {
		return fmt.Errorf("start unit %s: %w", want.Name, systemd.ErrNoUnit)
	}
	if n.status.Active {
		return nil
	}
	if n.status.Missing != "" {
		return fmt.Errorf("start unit %s: %w: %s", want.Name, systemd.ErrNoUnit, n.status.Missing)
	}
	n.starts++
	start := n.starts
	n.status = systemd.UnitStatus{State: systemd.StateRunning, Active: true, PID: 1000 + start,
		StartID: fmt.Sprintf("%s#%d", want.Name, start),
		Since:   time.Now(), ExitCode: -1}
	exit := func(code int) {
		u.mu.Lock()
		defer u.mu.Unlock()
		if n.status.Active && n.starts == start {
			n.kill()
			u.ended(n, systemd.StateFailed, "exit-code", code)
		}
	}
	if err := n.program.Start(want.Exec, exit); err != nil {
		u.ended(n, systemd.StateFailed, "exit-code", 1)
		return nil // as with Type=exec, only Status shows the failure
	}
	u.wake()
	return nil
}

// Stop implements [systemd.Units].
func (u *Units) Stop(ctx context.Context, name string) error {
	if u.StopTakes > 0 && u.active(name) {
		t := time.NewTimer(u.StopTakes)
		defer t.Stop()
		select {
		case <-t.C:
		case <-ctx.Done():
			return fmt.Errorf("stop unit %s: %w: %w", name, systemd.ErrNotEmpty, context.Cause(ctx))
		}
	}
	return u.end(ctx, name, (*unit).stop, "success", 0)
}

// Kill implements [systemd.Units].
func (u *Units) Kill(ctx context.Context, name string) error {
	return u.end(ctx, name, (*unit).kill, "signal", 128+int(syscall.SIGKILL))
}

func (u *Units) end(ctx context.Context, name string, how func(*unit), result string, code int) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	n := u.units[name]
	if n == nil || !n.status.Active {
		return nil
	}
	how(n)
	u.ended(n, systemd.StateStopped, result, code)
	return nil
}

// Restart implements [systemd.Units].
func (u *Units) Restart(ctx context.Context, want systemd.Unit) error {
	if err := u.Stop(ctx, want.Name); err != nil {
		return err
	}
	return u.Start(ctx, want)
}

// Status implements [systemd.Units].
func (u *Units) Status(_ context.Context, name string) (systemd.UnitStatus, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	n := u.units[name]
	if n == nil {
		return systemd.UnitStatus{State: systemd.StateStopped, ExitCode: -1, Missing: "it was not installed"}, nil
	}
	return n.status, nil
}

// Target implements [systemd.Units]. The target does not exist; use Kill to kill a fake program.
func (u *Units) Target(_ context.Context, name string) (systemd.Target, error) {
	return systemd.Target{Record: "/nonexistent/" + name + ".json"}, nil
}

func (u *Units) active(name string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	n := u.units[name]
	return n != nil && n.status.Active
}

// ended records the exit of a unit. u.mu must be held.
func (u *Units) ended(n *unit, state systemd.State, result string, code int) {
	n.status.State, n.status.Active, n.status.PID = state, false, 0
	n.status.Since, n.status.Result, n.status.ExitCode = time.Now(), result, code
	u.wake()
}

func (u *Units) wake() {
	select {
	case u.changed <- struct{}{}:
	default:
	}
}
