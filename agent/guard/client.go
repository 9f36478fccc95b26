package guard

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"ferryman/agent/sentinel"
	"ferryman/internal/host/child"
)

const (
	// callTime limits an ordinary request, startTime the start of a guard, and replaceTime a
	// replacement.
	callTime    = time.Second
	startTime   = 5 * time.Second
	replaceTime = slowStart + startTime
	// maxLog is the size in bytes above which the guard's log is rotated when a guard starts. One
	// old log is kept.
	maxLog = 4 << 20
)

// Client is the agent's connection to the guard. Each call opens a new connection and starts the
// guard if none is running. The methods are safe for concurrent use. A refused request changes
// nothing, and wraps dbhooks.ErrEpoch, dbhooks.ErrFenced, ErrArmed or ErrFencing if one applies.
type Client struct {
	spec Spec

	mu      sync.Mutex // also serializes starting a guard
	program string
	args    []string
}

// ErrAnother means that the running guard was started with a different spec, or is another version
// that reads the spec differently.
var ErrAnother = errors.New("a different configuration")

// Start writes the spec and returns once a guard for it responds. It reuses a running guard,
// replaces one with a different spec, or starts program with args and --spec. The guard outlives
// the caller. If program is empty, a service manager runs the guard, and Start only connects to it.
func Start(ctx context.Context, spec Spec, program string, args ...string) (*Client, error) {
	if err := spec.write(); err != nil {
		return nil, err
	}
	c := &Client{spec: spec, program: program, args: append(slices.Clone(args), "--spec", spec.path())}
	st, err := c.Check(ctx)
	if err != nil || st.Spec == spec.digest() {
		return c, err
	}
	if program == "" {
		return c, fmt.Errorf("the fencing watchdog (PID %d) was started with %w; run `systemctl "+
			"restart ferryman-guard`", st.PID, ErrAnother)
	}
	return c, c.replace(ctx, program, c.args)
}

// Check returns the guard's status, starting the guard if necessary.
func (c *Client) Check(ctx context.Context) (Status, error) { return c.call(ctx, request{Op: opCheck}) }

// Arm sets or extends the deadline, in Boottime, at which the guard fences the database. Within an
// epoch the deadline never moves back. After a nil return, the deadline survives the loss of any
// guard process. After a fence at this epoch, Arm fails until Disarm is called.
func (c *Client) Arm(ctx context.Context, epoch uint64, deadline time.Duration) (Status, error) {
	return c.call(ctx, request{Op: opArm, Epoch: epoch, Deadline: deadline})
}

// SetDeadline is like Arm, but also moves the deadline back.
func (c *Client) SetDeadline(ctx context.Context, epoch uint64, deadline time.Duration) (Status, error) {
	return c.call(ctx, request{Op: opArm, Epoch: epoch, Deadline: deadline, Sent: Boottime()})
}

// Give announces a command that can make the database writable at this epoch. A graceful fence
// proves nothing while such a command runs, so if the command hangs, the database is killed at the
// deadline.
func (c *Client) Give(ctx context.Context, epoch uint64) error {
	_, err := c.call(ctx, request{Op: opGive, Epoch: epoch})
	return err
}

// Given reports that the command announced by Give has finished.
func (c *Client) Given(ctx context.Context) error {
	_, err := c.call(ctx, request{Op: opGiven})
	return err
}

// Disarm cancels the deadline and acknowledges any fence at this epoch.
func (c *Client) Disarm(ctx context.Context, epoch uint64) (Status, error) {
	return c.call(ctx, request{Op: opDisarm, Epoch: epoch})
}

// Release notifies a disarmed guard that failover is manual. Until the next Arm, the health checks
// do not require a lease.
func (c *Client) Release(ctx context.Context) (Status, error) {
	return c.call(ctx, request{Op: opRelease})
}

// Tell sends the cluster topology that the guard serves to Sentinel clients and health checks.
func (c *Client) Tell(ctx context.Context, t sentinel.Topology) (Status, error) {
	return c.call(ctx, request{Op: opTell, Topology: &t})
}

// Replace replaces the running guards with the given program and returns when it responds. The
// deadline is enforced throughout.
func (c *Client) Replace(ctx context.Context, program string, args ...string) error {
	return c.replace(ctx, program, append(slices.Clone(args), "--spec", c.spec.path()))
}

func (c *Client) replace(ctx context.Context, program string, args []string) error {
	ctx, cancel := context.WithTimeout(ctx, replaceTime)
	defer cancel()
	before, err := c.call(ctx, request{Op: opReplace, Program: program, Args: args})
	if err != nil {
		return err
	}
	c.mu.Lock()
	c.program, c.args = program, args
	c.mu.Unlock()
	again := time.NewTicker(10 * time.Millisecond)
	defer again.Stop()
	for {
		now, err := c.Check(ctx)
		if err == nil && now.PID != before.PID {
			return nil
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return fmt.Errorf("the new fencing watchdog (%s), started to replace PID %d, is not "+
				"responding: %w; see %s", program, before.PID, errors.Join(err, context.Cause(ctx)), c.spec.log())
		}
	}
}

// Quit stops a disarmed guard, when failover is manual and no health checks are needed. The next
// call starts it again.
func (c *Client) Quit(ctx context.Context) error {
	_, err := c.call(ctx, request{Op: opQuit})
	return err
}

// call sends a request, starting a guard if necessary. All requests are idempotent, so a request is
// retried if the guard exits before replying.
func (c *Client) call(ctx context.Context, req request) (Status, error) {
	var lost error
	for range 3 {
		rep, err := c.once(ctx, req)
		if err == nil {
			return rep.Status, rep.err()
		}
		lost = err
		if ctx.Err() != nil {
			break
		}
		if req.Op == opQuit && errors.Is(err, errNone) {
			return Status{}, nil
		}
		if err := c.ensureRunning(ctx); err != nil {
			return Status{}, err
		}
	}
	return Status{}, fmt.Errorf("%w; see %s", lost, c.spec.log())
}

// errNone means that no guard is listening on the socket.
var errNone = errors.New("the fencing watchdog is not running")

func (c *Client) once(ctx context.Context, req request) (reply, error) {
	if req.Op != opReplace { // replace has its own, longer timeout
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, callTime)
		defer cancel()
	}
	l, err := dial(ctx, c.spec.socket())
	if err != nil {
		return reply{}, fmt.Errorf("%w in %s: %w", errNone, c.spec.Dir, err)
	}
	defer l.close()
	return l.roundTrip(ctx, req)
}

// ensureRunning returns nil once a guard responds: either a standby that took over or a newly
// started guard. A redundant guard exits by itself.
func (c *Client) ensureRunning(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	if _, err := c.once(ctx, request{Op: opCheck}); err == nil {
		return nil
	}
	if c.program == "" {
		return fmt.Errorf("%w (directory %s); run `systemctl start ferryman-guard`", errNone, c.spec.Dir)
	}
	if err := c.spawn(); err != nil {
		return fmt.Errorf("fencing watchdog: start %s: %w", c.program, err)
	}
	again := time.NewTicker(10 * time.Millisecond)
	defer again.Stop()
	for {
		_, err := c.once(ctx, request{Op: opCheck})
		if err == nil {
			return nil
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return fmt.Errorf("the fencing watchdog (%s) was started but is not responding: %w; see %s",
				c.program, err, c.spec.log())
		}
	}
}

// spawn starts a detached guard, through a shell that runs in a new session and exits at once.
func (c *Client) spawn() error {
	log := c.spec.log()
	if info, err := os.Stat(log); err == nil && info.Size() > maxLog {
		if err := os.Rename(log, log+".1"); err != nil {
			return err
		}
	}
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer out.Close()
	cmd := child.Command(context.Background(), child.Options{Session: true},
		"/bin/sh", append([]string{"-c", `"$@" &`, "ferryman-guard", c.program}, c.args...)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = "/", out, out
	// The guard must not inherit the agent's systemd variables.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "NOTIFY_SOCKET=") || strings.HasPrefix(v, "WATCHDOG_") ||
			strings.HasPrefix(v, "INVOCATION_ID=")
	})
	return cmd.Run()
}
