package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/internal/text/render"
	"ferryman/model"
)

// The exit statuses, for scripts; exitStatuses says what each means.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitUnreachable = 3
	exitRefused     = 4
	exitPending     = 5
	exitRestart     = model.ExitRestart
	exitStay        = model.ExitStay
)

// exitStatuses is the table of exit statuses in the help, the man page and the reference.
var exitStatuses = []struct {
	code int
	text string
}{
	{exitOK, "success; for `rollout status --watch`, the rollout is complete"},
	{exitFailed, "the operation failed. `rollout status`: the rollout was rolled back, halted or " +
		"superseded, a preflight check failed, or --watch timed out. `clusters --fail-on`: a cluster " +
		"needs attention"},
	{exitUsage, "the command line, configuration or desired state is invalid; nothing was done"},
	{exitUnreachable, "the agent or the Raft leader is unreachable"},
	{exitRefused, "the cluster refused the request; nothing was changed"},
	{exitPending, "with --check, the command would change something, but nothing was changed. `upgrade` and " +
		"`rollout status --watch`: a major upgrade is rehearsed and needs approval"},
	{exitRestart, "`ferryman agent` only: the supervisor should restart the agent"},
	{exitStay, "`ferryman agent` only: do not restart the agent; " +
		"its node left the cluster or an operator ran `ferryman stop`"},
}

// exitCodesTopic is `ferryman help exit-codes`.
func exitCodesTopic() *cobra.Command {
	var text strings.Builder
	text.WriteString("Exit codes of ferryman, for scripts:\n\n")
	for _, m := range exitStatuses {
		fmt.Fprintf(&text, "  %2d  %s\n", m.code, m.text)
	}
	return &cobra.Command{Use: "exit-codes", Short: "Exit codes and their meanings", Long: strings.TrimRight(text.String(), "\n")}
}

// exitStatus is an error with an exit status. err is nil if the message has been printed already.
type exitStatus struct {
	code int
	err  error
}

func (e exitStatus) Error() string {
	if e.err == nil {
		return ""
	}
	return e.err.Error()
}

func (e exitStatus) Unwrap() error { return e.err }

// exitWith returns err with an exit status. A nil err prints no message.
func exitWith(code int, err error) error { return exitStatus{code, err} }

// exitf is like exitWith, for an error that fmt.Errorf formats.
func exitf(code int, format string, args ...any) error {
	return exitStatus{code, fmt.Errorf(format, args...)}
}

// usage returns a command-line error.
func usage(format string, args ...any) error { return exitf(exitUsage, format, args...) }

// invalidInput wraps err with the exit status for an unreadable or invalid input file.
func invalidInput(err error) error { return exitStatus{exitUsage, err} }

// exitCode returns the exit status for an error that is not an exitStatus.
func exitCode(err error) int {
	var problems config.Problems
	switch {
	case errors.Is(err, model.ErrRefused), errors.Is(err, model.ErrConflict), errors.Is(err, rpc.ErrUnauthenticated),
		errors.Is(err, model.ErrNotMember), errors.Is(err, model.ErrWrongCluster):
		return exitRefused
	case errors.Is(err, model.ErrUnavailable), errors.Is(err, model.ErrNotLeader), errors.Is(err, context.DeadlineExceeded):
		return exitUnreachable
	case errors.Is(err, model.ErrInvalid), errors.As(err, &problems):
		return exitUsage
	}
	return exitFailed
}

// printError prints an error, with the program's name before each line.
func printError(w io.Writer, err error) {
	for line := range strings.SplitSeq(render.Printable(err.Error()), "\n") {
		fmt.Fprintln(w, "ferryman:", line)
	}
}
