package exec

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/host/child"
	"ferryman/model"
)

const (
	maxOutput = 64 << 10
	maxReason = 4 << 10
)

// outputGrace is how long a program's output may stay open after it exits. Any longer means that it
// left a process behind.
const outputGrace = 500 * time.Millisecond

// Exit codes with a special meaning.
const (
	exitUnsupported = 2
	exitEpoch       = 4
	exitDiverged    = 5
	exitDamaged     = 65 // EX_DATAERR; only from check-snapshot
	exitTryAgain    = 75
	exitTimedOut    = 124 // of timeout(1)
)

// ErrOutput means that a program's output was too long or did not match the contract.
var ErrOutput = errors.New("invalid output")

// Run runs program with one argument and the given standard input, and returns its standard output.
// The environment is minimal, plus env. When ctx is done, the whole process group is killed. An
// error includes the program's standard error and wraps the sentinel error for its exit code, if
// there is one.
func Run(ctx context.Context, program, argument string, env []string, input []byte) ([]byte, error) {
	var out limitedBuffer
	reason := child.Tail{Limit: maxReason}
	err := run(ctx, program, []string{argument}, env, input, &out, &reason)
	if err = explain(ctx, err, out.over, printable(&reason)); err != nil {
		return nil, fmt.Errorf("%s %s: %w", program, argument, err)
	}
	return out.b.Bytes(), nil
}

// Tell is like Run for a program with human-readable output. It returns the last 4 KiB of standard
// output and standard error combined.
func Tell(ctx context.Context, program string, arguments, env []string, input []byte) (said string, err error) {
	both := child.Tail{Limit: maxReason}
	err = run(ctx, program, arguments, env, input, &both, &both)
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("killed: %w; last output: %s", context.Cause(ctx), cmp.Or(printable(&both), "nothing"))
	} else {
		err = explain(ctx, err, false, printable(&both))
	}
	if err != nil {
		err = fmt.Errorf("%s: %w", program, err) // the arguments may hold a password
	}
	return printable(&both), err
}

// run runs the program and kills its process group before returning.
func run(ctx context.Context, program string, arguments, env []string, input []byte, out, reason io.Writer) error {
	cmd := child.Command(ctx, child.Options{Group: true, WaitDelay: outputGrace}, program, arguments...)
	cmd.Dir = "/"
	cmd.Env = append([]string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8"}, env...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(input), out, reason
	if err := cmd.Start(); err != nil {
		return err
	}
	err := cmd.Wait()
	// Kill any leftover processes. Usually there are none (ESRCH).
	if kill := cmd.SignalGroup(syscall.SIGKILL); kill != nil && !errors.Is(kill, syscall.ESRCH) {
		err = errors.Join(err, kill)
	}
	return err
}

// explain converts a program's exit status to a readable error that wraps the matching sentinel.
func explain(ctx context.Context, err error, over bool, reason string) error {
	code := 0
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		code = exit.ExitCode()
	}
	kinds := map[int]error{
		exitUnsupported: model.ErrUnsupported, exitEpoch: dbhooks.ErrEpoch, exitDiverged: dbhooks.ErrDiverged,
		exitTryAgain: model.ErrUnavailable, exitTimedOut: model.ErrUnavailable,
	}
	if reason == "" {
		reason = "the program printed nothing on standard error"
	}
	switch {
	case over:
		return fmt.Errorf("%w: more than %d bytes", ErrOutput, maxOutput)
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("the engine program was killed after a timeout: %w; last output: %s", ctx.Err(), reason)
	case errors.Is(err, exec.ErrWaitDelay):
		return fmt.Errorf("the program left a background process holding its output open; that process "+
			"was killed: %w", err)
	case kinds[code] != nil:
		return fmt.Errorf("%w: %s", kinds[code], reason)
	}
	return fmt.Errorf("%w: %s", err, reason)
}

// limitedBuffer is a buffer that fails writes beyond maxOutput bytes.
type limitedBuffer struct {
	b    bytes.Buffer
	over bool
}

func (w *limitedBuffer) Write(p []byte) (int, error) {
	if w.b.Len()+len(p) > maxOutput {
		w.over = true
		return 0, ErrOutput
	}
	return w.b.Write(p)
}

func printable(t *child.Tail) string { return strings.TrimSpace(strings.ToValidUTF8(t.String(), "?")) }
