package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/internal/wait"
	"ferryman/model"
)

const checkUsage = "change nothing; exit with 0 if there is nothing to do, or with 5 if the command " +
	"would change something"

// rerun holds the flags with which a set-up command can be repeated. Without them, the command
// refuses work that is already done.
type rerun struct{ check, ifNeeded bool }

// flags adds the flags. done is the condition under which the command has nothing to do.
func (r *rerun) flags(c *cobra.Command, done string) {
	c.Flags().BoolVar(&r.ifNeeded, "if-needed", false, "succeed without a change if "+done)
	c.Flags().BoolVar(&r.check, "check", false, checkUsage)
}

func (r *rerun) asked() bool { return r.check || r.ifNeeded }

// done ends a command that has nothing to do.
func (*rerun) done(c *cobra.Command, format string, args ...any) error {
	say(c, format+"; no changes made", args...)
	return nil
}

// pending ends a check that found something to do.
func (*rerun) pending(c *cobra.Command, format string, args ...any) error {
	fmt.Fprintf(c.OutOrStdout(), "would "+format+"\n", args...)
	return exitWith(exitPending, nil)
}

// ownCertificate returns the certificate in dir, if there is one. It is an error if that is for
// another node or cannot be read: a directory that this user may not enter is not an empty one.
func ownCertificate(dir, node string) (cert certificate, exists bool, err error) {
	if _, err := os.Stat(filepath.Join(dir, "node.crt")); errors.Is(err, fs.ErrNotExist) {
		return cert, false, nil
	}
	if cert, err = readCertificate(dir); err == nil && cert.Node != node {
		err = fmt.Errorf("%w: the certificate in %s is for node %s, not for %s", model.ErrConflict,
			dir, cert.Node, node)
	}
	return cert, true, err
}

// leaderTimeout is the default of --timeout for a command that waits for a starting agent.
const leaderTimeout = 30 * time.Second

// whenLeaderReady calls request when the agent is listening and its cluster exists and has a
// leader. It repeats the call if the leader changes, so request must be safe to repeat.
func whenLeaderReady(ctx context.Context, c *cobra.Command, client *rpc.ControlClient, request func() error) error {
	var previous error
	for began, said := time.Now(), false; ; {
		r, err := client.Report(ctx)
		if err == nil && r.State.Cluster == "" {
			err = model.ErrNotLeader
		}
		if err == nil {
			err = request()
		}
		if err != nil && ctx.Err() != nil && previous != nil {
			return previous // more informative than the deadline
		}
		starting := isNotListening(err) || errors.Is(err, model.ErrNotLeader) || errors.Is(err, model.ErrUnavailable)
		if !starting || errors.Is(err, fs.ErrPermission) {
			return err
		}
		if previous = err; !said && time.Since(began) > time.Second {
			said = true
			say(c, "waiting for the agent to start and for a Raft leader")
		}
		if !wait.Sleep(ctx, pollEvery) {
			return err
		}
	}
}
