package ndb

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks"
)

// run runs a utility and returns its standard output.
func run(ctx context.Context, program string, args ...string) (string, error) {
	var out strings.Builder
	if err := runTo(ctx, &out, program, args...); err != nil {
		return "", err
	}
	return out.String(), nil
}

// output collects what a utility prints.
type output interface {
	io.Writer
	fmt.Stringer
}

func runTo(ctx context.Context, out output, program string, args ...string) error {
	var stderr tail
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdout, cmd.Stderr = out, &stderr
	err := startExpendable(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		said := lastLines(cmp.Or(strings.TrimSpace(stderr.String()), out.String()), 3)
		return fmt.Errorf("%s failed: %w: %.600s", filepath.Base(program), cmp.Or(ctx.Err(), err), said)
	}
	return nil
}

// startExpendable starts a process that dies with the agent, and that the kernel kills before the
// database if memory runs out.
func startExpendable(cmd *exec.Cmd) error {
	cmd.Env, cmd.WaitDelay = environment(), time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", cmd.Process.Pid), []byte("1000"), 0)
	return nil
}

// tail is an output that keeps only the last few kilobytes.
type tail struct{ text []byte }

func (t *tail) Write(p []byte) (int, error) {
	const keep = 8 << 10
	if t.text = append(t.text, p...); len(t.text) > 2*keep {
		t.text = slices.Clone(t.text[len(t.text)-keep:])
	}
	return len(p), nil
}

func (t *tail) String() string { return string(t.text) }

func environment() []string {
	return dbhooks.InheritEnvironment(os.Environ(), []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"})
}

func lastLines(text string, n int) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "; ")
}
