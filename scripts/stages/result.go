package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
)

// The statuses of a test, as go test -json names them.
const (
	passed  = "pass"
	failed  = "fail"
	skipped = "skip"
)

// deferred is the status of a case that only runs with FERRYMAN_LONG, which another job sets.
const deferred = "deferred"

// needsSlow is the detail of a test that was skipped because it is slow.
const needsSlow = "it needs " + slow

// An outcome is how one test or subtest ended.
type outcome struct {
	id     string // "./package TestName/subtest"
	status string
	detail string
}

func (o outcome) isSubtest() bool {
	_, name, _ := strings.Cut(o.id, " ")
	return strings.Contains(name, "/")
}

type outcomes []outcome

func (all outcomes) count(status string) (n int) {
	for _, o := range all {
		if o.status == status {
			n++
		}
	}
	return n
}

func (all outcomes) String() string {
	return fmt.Sprintf("%d passed, %d failed, %d skipped",
		all.count(passed), all.count(failed), all.count(skipped)+all.count(deferred))
}

// A result holds the outcomes of one stage.
type result struct {
	job                job
	outcomes           outcomes
	setupTime, runTime time.Duration
	buildCPU, testCPU  time.Duration
	firstFailure       time.Time // of a test
	outOfTime          bool      // the run's deadline has ended the job
}

func (r *result) String() string {
	text := fmt.Sprintf("%s: %s in %.0f s (estimate %d s, setup %.0f s)",
		r.job.name, r.outcomes, r.runTime.Seconds(), r.job.seconds, r.setupTime.Seconds())
	if r.testCPU > 0 {
		text += fmt.Sprintf("; CPU %.0f s, and %.0f s to build", r.testCPU.Seconds(), r.buildCPU.Seconds())
	}
	return text
}

func (r *result) passed() bool { return r.outcomes.count(failed) == 0 }

// failures returns one line for each failed test.
func (r *result) failures() (lines []string) {
	for _, o := range r.outcomes {
		if o.status == failed {
			lines = append(lines, fmt.Sprintf("%s: %s: %s", r.job.name, o.id, o.detail))
		}
	}
	return lines
}

// read records the events of go test -json, and prints the output of packages and failed tests.
func (r *result) read(events io.Reader, out io.Writer, verbose bool) error {
	running := map[string]string{} // output by test
	fail := func(id, prefix string) {
		r.firstFailure = cmp.Or(r.firstFailure, time.Now())
		if !verbose {
			fmt.Fprint(out, running[id])
		}
		r.outcomes = append(r.outcomes, outcome{id, failed, prefix + summarize(running[id])})
	}
	lines := bufio.NewReader(events)
	for {
		line, err := lines.ReadBytes('\n')
		if err == io.EOF {
			break
		} else if err != nil {
			return err
		}
		var e struct{ Action, Package, Test, Output string }
		if json.Unmarshal(line, &e) != nil {
			e.Output = string(line)
		}
		if verbose || e.Test == "" && e.Output != "PASS\n" {
			fmt.Fprint(out, e.Output)
		}
		if e.Test == "" {
			continue
		}
		id := "." + strings.TrimPrefix(e.Package, "ferryman") + " " + e.Test
		switch {
		case e.Action == failed:
			fail(id, "")
		case e.Action == skipped && strings.Contains(running[id], long):
			name, _, _ := strings.Cut(e.Test, "/")
			t := test{pkg: "." + strings.TrimPrefix(e.Package, "ferryman"), name: name, tag: r.job.tag}
			if i := slices.IndexFunc(table, func(s stage) bool { return s.tier != manual && s.isLong() && s.includes(t) }); i >= 0 {
				r.outcomes = append(r.outcomes, outcome{id, deferred, table[i].name})
			} else {
				fail(id, "skipped, and CI has no stage that runs it with "+long+": ")
			}
		case e.Action == skipped && !r.job.maySkip:
			fail(id, "skipped in a stage that must run it: ")
		case e.Action == skipped && strings.Contains(running[id], slow):
			r.outcomes = append(r.outcomes, outcome{id, skipped, needsSlow})
		case e.Action == passed || e.Action == skipped:
			r.outcomes = append(r.outcomes, outcome{id, e.Action, summarize(running[id])})
		default:
			if _, ok := running[id]; ok || e.Action == "run" {
				running[id] += e.Output
			} else if !verbose {
				fmt.Fprint(out, e.Output) // after the end of the test
			}
			continue
		}
		delete(running, id)
	}
	// A panic or a timeout leaves tests unfinished. The silent ones were only bystanders.
	for _, id := range slices.Sorted(maps.Keys(running)) {
		if summarize(running[id]) != "" {
			fail(id, "did not finish: ")
		}
	}
	return nil
}

// finish records a failure that no test accounts for: err, or that something did not run.
func (r *result) finish(err error, wantSubtest bool) {
	switch {
	case r.outcomes.count(failed) > 0:
	case err != nil:
		r.outcomes = append(r.outcomes, outcome{"stage", failed, err.Error() + "; see its output above"})
	case r.outcomes.count(passed) == 0, wantSubtest && !slices.ContainsFunc(r.outcomes, outcome.isSubtest):
		r.outcomes = append(r.outcomes, outcome{"stage", failed, "no matching test ran"})
	case !wantSubtest:
		for name := range strings.FieldsSeq(r.job.scenarios) {
			ran := func(o outcome) bool { return o.status == passed && strings.HasSuffix(o.id, "/"+name) }
			if !slices.ContainsFunc(r.outcomes, ran) {
				r.outcomes = append(r.outcomes, outcome{"stage", failed, "scenario " + name + " did not run"})
			}
		}
	}
}

// messageStart matches the first line of what a test has logged with one call, or of a panic.
var messageStart = regexp.MustCompile(`^( {4}\S+\.go:\d+:|panic:|fatal error:)`)

// summarize returns the start of each of a test's last messages, on one line. The output does not
// say which message is the error: progress precedes it, and diagnostics follow it. Those come from
// loops, so of consecutive messages from one source line, only the first and the last count. The
// last may be the error, because all messages of a helper have its caller's line.
func summarize(output string) string {
	const maxMessages, maxLength = 10, 2000
	var messages [][]string
	for line := range strings.Lines(output) {
		words := strings.Fields(line)
		switch n := len(messages); {
		case len(words) == 0, words[0] == "===", words[0] == "---":
		case n >= 2 && messageStart.MatchString(line) && messages[n-2][0] == words[0] && messages[n-1][0] == words[0]:
			messages[n-1] = words
		case n == 0, messageStart.MatchString(line):
			messages = append(messages, words)
		default:
			messages[n-1] = append(messages[n-1], words...)
		}
	}
	messages = messages[max(0, len(messages)-maxMessages):]
	starts := make([]string, len(messages))
	for i, words := range messages {
		starts[i] = fmt.Sprintf("%.*s", maxLength/len(messages), strings.Join(words, " "))
	}
	return strings.Join(starts, " ")
}
