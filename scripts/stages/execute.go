package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"ferryman/internal/host/child"
)

// An execution is one run of a job.
type execution struct {
	job
	alone bool // no other job runs meanwhile
	out   io.Writer
	res   *result

	// Setup and compilers have their own group, so that they yield to the tests of every stage.
	buildGroup, testGroup cgroup
}

// run provides what the job needs and runs it.
func (e *execution) run(ctx context.Context) (err error) {
	if e.buildGroup, err = newCgroup(weightNormal); err != nil {
		return err
	}
	defer e.release(e.buildGroup, &e.res.buildCPU)
	if e.testGroup, err = newCgroup(e.weight()); err != nil {
		return err
	}
	defer e.release(e.testGroup, &e.res.testCPU)

	began := time.Now()
	env, err := e.environment(ctx)
	if e.res.setupTime = time.Since(began); err != nil {
		return err
	}
	defer func() { e.res.runTime = time.Since(began) - e.res.setupTime }()
	if e.script != "" {
		return e.runScript(ctx, env)
	}
	return e.runTests(ctx, env)
}

func (e *execution) weight() int {
	switch {
	case e.alone && !e.onHosts(), e.background && e.tier == core:
		return weightNormal
	case e.background:
		return weightBackground
	}
	return weightHigh
}

// release stores a group's CPU time and removes the group.
func (e *execution) release(g cgroup, usage *time.Duration) {
	*usage = g.usage()
	if err := g.remove(); err != nil {
		fmt.Fprintln(e.out, "warning:", err)
	}
}

func (e *execution) environment(ctx context.Context) ([]string, error) {
	// By default, every program built with -race sleeps for a second when it exits.
	env := append(os.Environ(), "GORACE=atexit_sleep_ms=0", "LAB_CGROUP="+e.testGroup.name)
	if needs := e.allNeeds(); len(needs) > 0 {
		vars, err := e.command(ctx, e.buildGroup, append([]string{"scripts/lab/provide"}, needs...)).Output()
		if err != nil {
			return nil, fmt.Errorf("scripts/lab/provide %s: %w", strings.Join(needs, " "), err)
		}
		env = append(env, strings.Fields(string(vars))...)
	}
	if !e.maySkip {
		env = append(env, slow)
	}
	if e.memory != "" {
		env = append(env, "FERRYMAN_LAB_MEMORY="+e.memory)
	}
	if *longFlag {
		env = append(env, long)
	}
	return append(env, strings.Fields(e.env)...), nil
}

// timeout allows for a slow machine. It is longer outside CI, where options and the environment can
// make a stage take much more time.
func (j job) timeout() time.Duration {
	switch {
	case !*ciFlag:
		return 2 * time.Hour
	case j.background:
		return time.Hour
	}
	return 5*time.Minute + 4*j.duration()
}

func (e *execution) runScript(ctx context.Context, env []string) error {
	ctx, cancel := context.WithTimeout(ctx, e.timeout())
	defer cancel()
	cmd := e.command(ctx, e.testGroup, strings.Fields(e.script))
	cmd.Env, cmd.Stdout = env, e.out
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w", e.script, errors.Join(err, ctx.Err()))
	}
	e.res.outcomes = append(e.res.outcomes, outcome{id: e.script, status: passed})
	return nil
}

func (e *execution) runTests(ctx context.Context, env []string) error {
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	cmd := e.command(ctx, e.buildGroup, e.goTest(root))
	cmd.Env = env
	events, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	return errors.Join(e.res.read(events, e.out, *verboseFlag), cmd.Wait())
}

func (e *execution) goTest(root string) []string {
	run := pattern(e.tests)
	if e.namesTests() {
		run = e.subtest
	} else if e.subtest != "" {
		run += "/" + e.subtest
	}
	args := []string{"go", "test", "-json", "-count=1", "-vet=off", // the lint stage runs vet
		"-tags=grpcnotrace," + e.tag, "-timeout=" + e.timeout().String(), "-run=" + run}
	if e.skip != "" {
		args = append(args, "-skip="+pattern(e.skip))
	}
	var wrappers []string
	for _, w := range append([]string{e.testGroup.wrapper()}, e.wrappers...) {
		script, rest, _ := strings.Cut(w, " ")
		wrappers = append(wrappers, fmt.Sprintf(`"%s/scripts/lab/%s" %s`, root, script, rest))
	}
	args = append(args, "-exec="+strings.Join(wrappers, " "))
	return append(args, strings.Fields(e.packages+" "+e.flags)...)
}

// command returns a command that runs in g, and whose process group is terminated when ctx is done.
func (e *execution) command(ctx context.Context, g cgroup, args []string) *child.Cmd {
	args = slices.Concat(strings.Fields("scripts/lab/"+g.wrapper()), args)
	options := child.Options{Group: true, OnCancel: syscall.SIGTERM, WaitDelay: 30 * time.Second}
	cmd := child.Command(ctx, options, args[0], args[1:]...)
	cmd.Stderr = e.out
	return cmd
}
