package binaries

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/host/child"
)

// Run runs a utility and returns its standard output.
func Run(ctx context.Context, program string, args ...string) (string, error) {
	var out strings.Builder
	if err := RunTo(ctx, &out, program, args...); err != nil {
		return "", err
	}
	return out.String(), nil
}

type Output interface {
	io.Writer
	fmt.Stringer
}

func RunTo(ctx context.Context, out Output, program string, args ...string) error {
	var stderr child.Tail
	cmd := UtilityCommand(ctx, program, args...)
	cmd.Stdout, cmd.Stderr = out, &stderr
	err := cmd.StartExpendable()
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		said := LastLines(cmp.Or(strings.TrimSpace(stderr.String()), out.String()), 3)
		return fmt.Errorf("%s failed: %w: %.600s", filepath.Base(program), cmp.Or(ctx.Err(), err), said)
	}
	return nil
}

// UtilityCommand returns a command that dies with the agent.
func UtilityCommand(ctx context.Context, program string, args ...string) *child.Cmd {
	cmd := child.Command(ctx, child.Options{OnParentDeath: syscall.SIGKILL, WaitDelay: time.Second}, program, args...)
	cmd.Env = Environment()
	return cmd
}

func Environment() []string {
	return dbhooks.InheritEnvironment(os.Environ(), []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"})
}

func LastLines(text string, n int) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "; ")
}
