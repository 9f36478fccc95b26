package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/model"
	"ferryman/render"
)

// The exit statuses, for scripts; ExitStatuses says what each means.
const (
	ExitOK          = 0
	ExitFailed      = 1
	ExitUsage       = 2
	ExitUnreachable = 3
	ExitRefused     = 4
	ExitPending     = 5
	ExitRestart     = model.ExitRestart
	ExitStay        = model.ExitStay
)

// ExitStatuses is the table of exit statuses in the help, the man page and the reference.
var ExitStatuses = []struct {
	Code int
	Text string
}{
	{ExitOK, "success; for `rollout status --watch`, the rollout is complete and its changes are in effect"},
	{ExitFailed, "the operation failed. `rollout status`: the rollout was rolled back, halted or " +
		"superseded, a preflight check failed, a key cannot take effect, or --watch timed out. `clusters --fail-on`: a cluster " +
		"needs attention"},
	{ExitUsage, "the command line, configuration or desired state is invalid; nothing was done"},
	{ExitUnreachable, "the agent or the Raft leader is unreachable"},
	{ExitRefused, "the cluster refused the request; nothing was changed"},
	{ExitPending, "with --check, the command would change something, but nothing was changed. `upgrade` and " +
		"`rollout status --watch`: a major upgrade is rehearsed and needs approval"},
	{ExitRestart, "`ferryman agent` only: the supervisor should restart the agent"},
	{ExitStay, "`ferryman agent` only: do not restart the agent; " +
		"its node left the cluster or an operator ran `ferryman stop`"},
}

// ExitError is an error with an exit status. err is nil if the message has been printed already.
type ExitError struct {
	Code int
	Err  error
}

func (e ExitError) Error() string {
	if e.Err == nil {
		return ""
	}
	return e.Err.Error()
}

func (e ExitError) Unwrap() error { return e.Err }

// Exit returns err with an exit status. A nil err prints no message.
func Exit(code int, err error) error { return ExitError{code, err} }

// Exitf is like Exit, for an error that fmt.Errorf formats.
func Exitf(code int, format string, args ...any) error {
	return ExitError{code, fmt.Errorf(format, args...)}
}

// Usage returns a command-line error.
func Usage(format string, args ...any) error { return Exitf(ExitUsage, format, args...) }

// InvalidInput wraps err with the exit status for an unreadable or invalid input file.
func InvalidInput(err error) error { return ExitError{ExitUsage, err} }

// ExitCode returns the exit status of the ExitError in err, or else the one for its kind of error.
func ExitCode(err error) int {
	if status, ok := errors.AsType[ExitError](err); ok {
		return status.Code
	}
	var problems config.Problems
	switch {
	case errors.Is(err, model.ErrRefused), errors.Is(err, model.ErrConflict), errors.Is(err, rpc.ErrUnauthenticated),
		errors.Is(err, model.ErrNotMember), errors.Is(err, model.ErrWrongCluster):
		return ExitRefused
	case errors.Is(err, model.ErrUnavailable), errors.Is(err, model.ErrNotLeader), errors.Is(err, context.DeadlineExceeded):
		return ExitUnreachable
	case errors.Is(err, model.ErrInvalid), errors.As(err, &problems):
		return ExitUsage
	}
	return ExitFailed
}

// PrintError prints an error, with the program's name before each line.
func PrintError(w io.Writer, err error) {
	for line := range strings.SplitSeq(render.Printable(err.Error()), "\n") {
		fmt.Fprintln(w, "ferryman:", line)
	}
}
