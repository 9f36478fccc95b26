package subprocess

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/internal/host/child"
)

// Environment is the base environment of all programs. It keeps their output untranslated.
var Environment = []string{"PATH=/usr/local/bin:/usr/bin:/bin", "LANG=C.UTF-8", "LC_ALL=C.UTF-8"}

// Shell runs scripts and the user's commands.
const Shell = "/bin/sh"

// Run runs a program to completion and returns its standard output. The program is killed if this
// process dies.
func Run(ctx context.Context, path string, env []string, args ...string) (string, error) {
	var out, stderr bytes.Buffer
	cmd := child.Command(ctx, child.Options{OnParentDeath: syscall.SIGKILL}, path, args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = slices.Concat(Environment, env), &out, &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w: %s", filepath.Base(path), errors.Join(ctx.Err(), err),
			strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSpace(out.String()), nil
}

// RunLong is like Run, for programs that copy data. Cancellation also kills their children.
func RunLong(ctx context.Context, output *Transcript, path string, env []string, args ...string) error {
	cmd := child.Tool(ctx, 5*time.Second, path, args...) // some tools leave prefetch helpers running
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = slices.Concat(Environment, env), "/", output, output
	if err := fsutil.Ignore(cmd.Run(), exec.ErrWaitDelay); err != nil {
		return fmt.Errorf("%s: %w: %s", filepath.Base(path), errors.Join(ctx.Err(), err),
			strings.TrimSpace(output.String()))
	}
	return nil
}
