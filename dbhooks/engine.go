package dbhooks

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"ferryman/model"
)

// Engine manages one database server on this node. Its methods may be called concurrently, but the
// caller must not run two operations at once; an engine may reject the second.
type Engine interface {
	// Traits describes the engine's capabilities. The result does not change while the agent runs.
	Traits() model.Traits

	// Status observes the instance and changes nothing. It returns when ctx is done, even if the
	// server hangs. It distinguishes three kinds of failure, none of which is an error:
	//
	//   - Down: nothing listens. Running is false.
	//   - Hung: the server does not respond. It is Running and not Healthy, and has no Version.
	//   - Unobservable: the server responds, if only with a refusal, but cannot be queried. It is
	//     Running and has a Version, Unobservable gives the cause, and Writable is false only if
	//     the server certainly accepts no writes.
	//
	// An error means that the engine itself cannot work, for example because its marker is corrupt.
	// While the server's process runs, the agent then treats the server as unobservable and leaves
	// it serving. Only a timeout (see IsTimeout) counts as a hang.
	Status(ctx context.Context) (model.Instance, error)

	// Do runs one operation and returns when its effect is visible. It is idempotent. An operation
	// that Traits does not list fails with model.ErrUnsupported.
	//
	// An operation must stay with one server process: it uses a single connection, reads the epoch
	// and fence only after connecting, and fails if the connection breaks. The caller can be
	// suspended at any point and resume after the server was killed, fenced and restarted. The new
	// process must not become writable because of that old decision.
	Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error)

	// Command returns the command that runs the server, and prepares what it needs, such as
	// directories and generated configuration files. home is the directory of the installed
	// release, or empty to run the program from the agent's configuration. If the host has its own
	// unit, that unit's command is used, and Command is called only for the preparation.
	Command(ctx context.Context, home string) (Command, error)
}

// IsTimeout reports whether an error from Engine.Status means that the server did not respond in
// time, as opposed to a failure of the engine.
func IsTimeout(err error) bool {
	var timeout interface{ Timeout() bool }
	return errors.Is(err, context.DeadlineExceeded) || errors.As(err, &timeout) && timeout.Timeout()
}

// StopSignal returns the signal that shuts down a server with the given traits.
func StopSignal(t model.Traits) (syscall.Signal, error) {
	signals := map[string]syscall.Signal{
		"": syscall.SIGTERM, "SIGTERM": syscall.SIGTERM, "SIGINT": syscall.SIGINT, "SIGQUIT": syscall.SIGQUIT,
		"SIGHUP":  syscall.SIGHUP,
		"SIGUSR1": syscall.SIGUSR1, "SIGUSR2": syscall.SIGUSR2,
	}
	if s, ok := signals[t.StopSignal]; ok {
		return s, nil
	}
	return 0, fmt.Errorf("stop signal %q: %w: use SIGTERM, SIGINT, SIGQUIT, SIGHUP, SIGUSR1 or SIGUSR2",
		t.StopSignal, model.ErrInvalid)
}

// Command describes how to run a server. The process must stay in the foreground and shut down
// cleanly on Traits.StopSignal.
type Command struct {
	Exec []string `json:"exec"`          // the program's path and arguments
	Env  []string `json:"env,omitempty"` // the complete environment, as KEY=value
	Dir  string   `json:"dir,omitempty"` // the working directory
}

// Config holds the host-specific settings of a service. They come from the agent's configuration,
// never from the desired state.
type Config struct {
	Address  string            // host:port for clients and other instances
	Listen   string            // host:port to bind; defaults to Address
	Dir      string            // the data directory
	Program  string            // server binary if no release is managed; a path or a name in PATH
	Username string            // the user that the engine logs in as
	Password string            // must never appear in arguments or logs
	Extra    map[string]string // engine-specific settings

	// ReadPassword, if set, reads the password again. If that fails, it returns the last password
	// that it read together with the error. It is safe for concurrent use.
	ReadPassword func() (string, error) `json:"-"`
}

// CurrentPassword returns the password for a new connection. It differs from Password after an
// operator has rotated it.
func (c Config) CurrentPassword() string {
	if c.ReadPassword == nil {
		return c.Password
	}
	password, _ := c.ReadPassword() // an unreadable file must not lock the agent out
	return password
}

// Bind returns the address to listen on.
func (c Config) Bind() string {
	if c.Listen != "" {
		return c.Listen
	}
	return c.Address
}

// ErrDiverged means that an instance has data that its source lacks, and so cannot replicate from
// it. The instance must be cloned, which preserves its old data.
var ErrDiverged = errors.New("diverged")

// ErrOnlyCopy means that an instance must not be stopped now, because acknowledged writes exist
// only in its memory.
var ErrOnlyCopy = errors.New("stopping the server would lose data")

// Poll's interval begins short enough for a switchover that takes milliseconds. It grows with the
// time waited, so that a long wait neither loads a server nor fills its log with queries.
const (
	poll, slowestPoll = 2 * time.Millisecond, 50 * time.Millisecond
	pollsPerWait      = 50
)

// Poll calls done repeatedly until it returns true or an error. If ctx is done first, Poll returns
// a [WaitError] with the last reason from done.
func Poll(ctx context.Context, done func(context.Context) (ok bool, why string, err error)) error {
	ticker := time.NewTicker(poll)
	defer ticker.Stop()
	for began := time.Now(); ; {
		ok, why, err := done(ctx)
		if err != nil || ok {
			return err
		}
		if slower := time.Since(began) / pollsPerWait; slower > poll {
			ticker.Reset(min(slower, slowestPoll))
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return &WaitError{Why: why, Err: ctx.Err()}
		}
	}
}

// WaitError reports the condition that was still unmet when a wait timed out.
type WaitError struct {
	Why string
	Err error
}

func (e *WaitError) Error() string { return e.Why + ": " + e.Err.Error() }

// Unwrap returns the context's error.
func (e *WaitError) Unwrap() error { return e.Err }
