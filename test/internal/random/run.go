// Package random runs a seeded sequence of operator tasks, settings and faults against a cluster
// while clients write to every node. After each step it checks that
//
//   - the cluster converged,
//   - only one node accepted writes at a time, if the engine has a primary,
//   - no committed row is missing on any node,
//   - no write failed unless the step was a fault, and
//   - the reported status agreed with what the clients saw.
//
// At the end it can restore the cluster to a random moment of the run, and compare the rows. Every
// moment must be restorable, except around a period in which a setting stopped the archive.
//
// An engine's test implements [Cluster], lists its [Action] values and calls [Test.Run].
// The environment selects what runs:
//
//	FERRYMAN_SEED      a number, or "fresh"
//	FERRYMAN_DURATION  how long to keep starting steps, such as 1h
//	FERRYMAN_ACTIONS   "all", or a list of steps such as "slow-archive,switchover:1,-slow-archive"
//
// In a list, ":N" is the step's choice and a leading "-" reverts a setting. A seed determines the
// steps, but not the timing of the servers.
package random

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// Kind determines how an action is scheduled and checked.
type Kind int

const (
	// Task is an action that would not interrupt a database without Ferryman.
	Task Kind = iota
	// Setting is a task whose effect lasts until a later step reverts it.
	Setting
	// Fault is an action that may interrupt writes or move the primary.
	Fault
)

// Action is something that an operator or a failure does to a healthy cluster.
type Action struct {
	Name string
	Kind Kind
	// Do performs the action. A task or fault must leave the cluster able to converge.
	Do func(*testing.T, Target)
	// Revert undoes a setting. Target.Replica is the node that Do was given.
	Revert func(*testing.T, Target)
	// Conflicts names settings that are reverted before this action runs.
	Conflicts []string
	// StopsArchive marks a setting that stops WAL archiving, so that faults can lose WAL.
	StopsArchive bool
	// Long excludes an action from CI's run, which has the default seed and duration.
	Long bool
}

// Target names the nodes that a step acts on.
type Target struct {
	Primary string
	Replica string   // selected by the step's choice
	Others  []string // the remaining replicas
	Choice  int      // from 0 to 11, for an action that has variants
	Clients *Monitor
}

// Test is the random test of one engine.
type Test struct {
	Cluster Cluster
	Actions []Action
	// Defaults apply where the environment selects nothing.
	Defaults Options
	// Command is the shell command that runs the test.
	Command string
	// Restore, if set, restores the whole cluster to a time and waits for that.
	Restore func(t *testing.T, target time.Time)
	// Gaps returns the periods to which the cluster says that it cannot restore. Restore needs it.
	Gaps func(t *testing.T) []Period
	// Diagnose logs what the cluster has done since a failed step began.
	Diagnose func(t *testing.T, since time.Time)
}

// Run runs the selected steps as subtests, and stops at the first that fails.
func (test Test) Run(t *testing.T) {
	options, err := test.Defaults.override(os.Getenv)
	if err != nil {
		t.Fatal(err)
	}
	if options == test.Defaults && options.Actions == "" {
		test.Actions = slices.DeleteFunc(slices.Clone(test.Actions), func(a Action) bool { return a.Long })
	}
	steps, err := options.steps(test.Actions)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("seed %d", options.Seed)
	monitor, err := Start(t.Context(), test.Cluster)
	if err != nil {
		t.Fatal(err)
	}
	defer monitor.Stop()

	var done []string
	var applied []Action // the settings in effect
	appliedTo := map[string]string{}
	var unarchived []Period // the steps during which the archive was stopped
	for step := range steps {
		began := time.Now()
		done = append(done, step.String())
		do, target := step.Do, monitor.target(step.choice)
		if step.revert {
			do, target.Replica = step.Revert, appliedTo[step.Name]
		}
		appliedTo[step.Name] = target.Replica
		if step.Kind == Setting {
			applied = slices.DeleteFunc(applied, func(a Action) bool { return a.Name == step.Name })
			if !step.revert {
				applied = append(applied, step.Action)
			}
		}
		passed := t.Run(step.String(), func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Logf("primary %s, replica %s", target.Primary, target.Replica)
					test.Diagnose(t, began)
				}
			}()
			do(t, target)
			if err := monitor.Check(t.Context(), step.Kind); err != nil {
				t.Error(err)
			}
		})
		if !passed {
			t.Fatalf("step %d of seed %d failed; to replay:\nFERRYMAN_ACTIONS=%s %s",
				len(done), options.Seed, strings.Join(done, ","), test.Command)
		}
		if slices.ContainsFunc(applied, func(a Action) bool { return a.StopsArchive }) {
			unarchived = append(unarchived, Period{began, time.Now()})
		}
	}
	t.Logf("%d steps, %d committed rows", len(done), len(monitor.committed))
	if test.Restore == nil {
		return
	}
	t.Run("restore", func(t *testing.T) {
		defer func(began time.Time) {
			if t.Failed() {
				test.Diagnose(t, began)
			}
		}(time.Now())
		for _, setting := range applied { // some block the archive or delay a replica
			target := monitor.target(0)
			target.Replica = appliedTo[setting.Name]
			setting.Revert(t, target)
			if err := monitor.Check(t.Context(), Fault); err != nil {
				t.Fatalf("reverting %s: %v", setting.Name, err)
			}
		}
		monitor.Stop()
		target, err := monitor.restoreTarget(options.Seed, test.Gaps(t), unarchived)
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("restoring to %s", target.Format(clock))
		test.Restore(t, target)
		if err := monitor.checkRestored(t.Context(), target); err != nil {
			t.Error(err)
		}
	})
}
