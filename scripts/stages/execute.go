package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// exitUnavailable is the exit status of scripts/lab/provide for a need that the user must supply.
const exitUnavailable = 69

// execute provides what the job needs and runs it.
func (j job) execute(ctx context.Context, out io.Writer) *result {
	res, began := &result{stage: j.stage}, time.Now()
	env, err := j.environment(ctx)
	res.setupTime = time.Since(began)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		res.unavailable = exit.ExitCode() == exitUnavailable
	}
	switch {
	case err != nil:
	case j.command != "":
		err = j.runScript(ctx, env, out, res)
	default:
		err = j.runTests(ctx, env, out, res)
	}
	res.finish(err, j.subtest != "")
	res.runTime = time.Since(began) - res.setupTime
	return res
}

func (j job) environment(ctx context.Context) ([]string, error) {
	// By default, every program built with -race sleeps for a second when it exits.
	env := append(os.Environ(), "GORACE=atexit_sleep_ms=0")
	if needs := strings.Fields(j.setup + " " + j.needs); len(needs) > 0 {
		cmd := command(ctx, "scripts/lab/provide", needs...)
		vars, err := cmd.Output()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", cmd, err)
		}
		env = append(env, strings.Fields(string(vars))...)
	}
	if !j.maySkip {
		env = append(env, "SLOW_TESTS=1")
	}
	if j.memory != "" {
		env = append(env, "FERRYMAN_LAB_MEMORY="+j.memory)
	}
	if *longFlag {
		env = append(env, long)
	}
	return append(env, strings.Fields(j.env)...), nil
}

// timeout allows for a slow machine. It is longer outside CI, where options and the environment can
// make a stage take much more time.
func (j job) timeout() time.Duration {
	if !*ciFlag {
		return 2 * time.Hour
	}
	return 5*time.Minute + 4*time.Duration(j.seconds)*time.Second
}

func (j job) runScript(ctx context.Context, env []string, out io.Writer, res *result) error {
	ctx, cancel := context.WithTimeout(ctx, j.timeout())
	defer cancel()
	words := strings.Fields(j.command)
	cmd := command(ctx, words[0], words[1:]...)
	cmd.Env, cmd.Stdout = env, out
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w", j.command, errors.Join(err, ctx.Err()))
	}
	res.outcomes = append(res.outcomes, outcome{id: j.command, status: passed})
	return nil
}

func (j job) runTests(ctx context.Context, env []string, out io.Writer, res *result) error {
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	cmd := command(ctx, "go", j.testArgs(root)...)
	cmd.Env = env
	events, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	return errors.Join(res.read(events, out, *verboseFlag), cmd.Wait())
}

func (j job) testArgs(root string) []string {
	run := pattern(j.tests)
	if j.subtest != "" {
		run += "/" + j.subtest
	}
	args := []string{"test", "-json", "-count=1", "-vet=off", // the lint stage runs vet
		"-tags=" + j.tag, "-timeout=" + j.timeout().String(), "-run=" + run}
	if j.skip != "" {
		args = append(args, "-skip="+pattern(j.skip))
	}
	var wrappers []string
	for _, w := range j.wrappers {
		script, rest, _ := strings.Cut(w, " ")
		wrappers = append(wrappers, fmt.Sprintf(`"%s/scripts/lab/%s" %s`, root, script, rest))
	}
	if len(wrappers) > 0 {
		args = append(args, "-exec="+strings.Join(wrappers, " "))
	}
	return append(args, strings.Fields(j.packages+" "+j.flags)...)
}

// command returns a command whose whole process group is terminated when ctx is done.
func command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = 30 * time.Second
	return cmd
}
