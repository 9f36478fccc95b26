package main

import (
	_ "embed"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	timingsFile   = "scripts/stages/timings.txt"
	timingsHeader = "# Seconds and CPU seconds of each job, updated by `scripts/lab/test --record`. Lines without a CPU\n" +
		"# time are estimates.\n"
	unmeasuredSeconds = 300
)

//go:embed timings.txt
var recordedTimings string

// A timing is what a job costs on two cores, without its setup.
type timing struct {
	seconds int
	cpu     int // seconds, without compilation; zero if not measured
}

func (t timing) duration() time.Duration { return time.Duration(t.seconds) * time.Second }

// timings are indexed by the job's name.
type timings map[string]timing

func parseTimings(text string) (timings, error) {
	all := timings{}
	for line := range strings.Lines(strings.TrimPrefix(text, timingsHeader)) {
		var name string
		var t timing
		if _, err := fmt.Sscanf(line, "%d %d %q", &t.seconds, &t.cpu, &name); err != nil || t.seconds <= 0 {
			return nil, fmt.Errorf("%s: line %q is not a duration, a CPU time and a quoted name", timingsFile, line)
		}
		all[name] = t
	}
	return all, nil
}

// update records the timings of the jobs that ran in full and passed, and deletes the timings of
// jobs that no longer exist.
func (all timings) update(jobs []job, results []*result) {
	for _, r := range results {
		if r.passed() && r.job.subtest == "" {
			t := timing{int(math.Ceil(r.runTime.Seconds())), int(math.Ceil(r.testCPU.Seconds()))}
			if r.job.background && t.cpu > 0 {
				t.seconds = min(t.seconds, t.cpu) // it has mostly waited for the other jobs
			}
			all[r.job.name] = t
		}
	}
	maps.DeleteFunc(all, func(name string, _ timing) bool { return !job{name: name}.in(jobs) })
}

func (all timings) String() string {
	text := timingsHeader
	for _, name := range slices.Sorted(maps.Keys(all)) {
		text += fmt.Sprintf("%4d %4d %q\n", all[name].seconds, all[name].cpu, name)
	}
	return text
}

func (all timings) save() error { return os.WriteFile(timingsFile, []byte(all.String()), 0o644) }
