package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// benchmarkOrSoak matches the only tests that may stay out of the rotation.
var benchmarkOrSoak = regexp.MustCompile(`Benchmark|^TestFigures|^TestWriteGaps`)

func TestTableMatchesTheSourceTree(t *testing.T) {
	tests, err := findTests(os.DirFS("../.."))
	if err != nil {
		t.Fatal(err)
	}
	for _, one := range tests {
		runs := func(s stage) bool {
			counts := s.tier == core || s.tier == rotating && !s.maySkip || benchmarkOrSoak.MatchString(one.name)
			return counts && s.includes(one)
		}
		if !slices.ContainsFunc(table, runs) {
			t.Errorf("CI never runs %s in %s; add it to scripts/stages/table.go", one.name, one.pkg)
		}
	}
	seen := map[string]bool{}
	for _, s := range table {
		if seen[s.name] || strings.Contains(s.name, "/") || s.seconds <= 0 {
			t.Errorf("stage %q needs a unique name without a slash, and an estimate", s.name)
		}
		seen[s.name] = true
		for _, s.tests = range strings.Fields(s.tests) {
			if !slices.ContainsFunc(tests, s.includes) {
				t.Errorf("stage %q: no test matches %s", s.name, s.tests)
			}
		}
	}
}

func TestEveryReleaseHasACoreStage(t *testing.T) {
	raw, err := os.ReadFile("../releases")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(raw)) {
		need := fmt.Sprintf("release=%.7s", line)
		tested := slices.ContainsFunc(table, func(s stage) bool { return s.tier == core && s.needs == need })
		if line[0] != '#' && !tested {
			t.Errorf("no core stage needs %s", need)
		}
	}
}

// A stage fails unless its scenarios pass, so declaring them is not enough to satisfy CI.
func TestEveryRunCoversEveryEngineAndTheLastRelease(t *testing.T) {
	for share := 1; share <= shares; share++ {
		runs := func(need string, matches func(job) bool) bool {
			return slices.ContainsFunc(schedule(table, share), func(j job) bool {
				return slices.Contains(strings.Fields(j.needs), need) && !j.maySkip && matches(j)
			})
		}
		for _, server := range []string{"postgresql", "postgresql=18", "redis-releases", "ndb-restore"} {
			for _, name := range []string{"upgrade", "rollback", "failover", "partition", "backup", "restore"} {
				if !runs(server, func(j job) bool { return slices.Contains(strings.Fields(j.scenarios), name) }) {
					t.Errorf("share %d: no stage that needs %s has the scenario %s", share, server, name)
				}
			}
		}
		for _, name := range []string{"UpgradeFromReleaseDuringRollout", "PostgreSQLFromReleaseOnHosts"} {
			if !runs("release", func(j job) bool { return j.tests == name }) {
				t.Errorf("share %d: Test%s does not run with the last release", share, name)
			}
		}
	}
}

func TestOneRotationReachesEveryStageWithinTheBudget(t *testing.T) {
	const budgetSeconds = 55 * 60 // of 70 minutes; a new machine needs the rest for setup and compilation
	ran := map[string]bool{}
	for share := 1; share <= shares; share++ {
		jobs := schedule(table, share)
		for _, j := range jobs {
			ran[j.name] = true
		}
		if total := estimate(jobs, maxParallel); total > budgetSeconds {
			t.Errorf("share %d takes %d s, and the budget is %d s; move a stage to another share", share, total, budgetSeconds)
		}
	}
	for _, s := range table {
		if ran[s.name] != (s.tier != manual) || s.tier != rotating && s.share != 0 {
			t.Errorf("stage %q needs either a tier or a share from 1 to %d", s.name, shares)
		}
	}
}

func TestQueue(t *testing.T) {
	light := stage{seconds: 100, cpu: 10, suite: e2e}
	heavy := stage{seconds: 100, cpu: 200, suite: e2e, tier: core}
	lightCore := stage{seconds: 100, cpu: 10, suite: e2e, tier: core}
	unisolated := stage{seconds: 100, cpu: 10}
	background := stage{seconds: 100, cpu: 100, background: true}
	benchmark := stage{seconds: 100, cpu: 10, suite: e2e, tier: manual}
	for _, c := range []struct {
		name     string
		stages   []stage
		parallel int
		first    string // indexes of the stages that start at once
		seconds  int
	}{
		{"limit", []stage{light, light, light}, 2, "01", 200},
		{"one at a time", []stage{light, background}, 1, "0", 200},
		{"load", []stage{heavy, light}, 4, "0", 200},
		{"core first", []stage{lightCore, heavy, light, lightCore}, 4, "03", 300},
		{"shared network", []stage{unisolated, unisolated, light}, 4, "02", 200},
		{"one in the background", []stage{heavy, background, background}, 4, "01", 300},
		{"benchmarks run alone", []stage{benchmark, light, background}, 4, "0", 200},
	} {
		var jobs []job
		for i, s := range c.stages {
			s.name = fmt.Sprint(i)
			jobs = append(jobs, job{stage: s})
		}
		q, first := queue{waiting: jobs, parallel: c.parallel}, ""
		for _, j := range q.start() {
			first += j.name
		}
		if seconds := estimate(jobs, c.parallel); first != c.first || seconds != c.seconds {
			t.Errorf("%s: got %s and %d s, want %s and %d s", c.name, first, seconds, c.first, c.seconds)
		}
	}
}

func TestRunnerKeepsOutputApartAndReportsFailures(t *testing.T) {
	t.Chdir("../..")
	var out strings.Builder
	r := runner{parallel: 2, logDir: t.TempDir(), out: &out}
	good, bad := stage{name: "good", script: "echo hello"}, stage{name: "bad", script: "false"}
	results := r.run(t.Context(), []job{{stage: bad}, {stage: good}})
	early, _, _ := strings.Cut(out.String(), "starting good")
	if len(results) != 2 || !strings.Contains(early, "failed: bad") {
		t.Errorf("the failure was not printed before the next stage:\n%s", &out)
	}
	if log, err := os.ReadFile(r.logFile(good)); string(log) != "hello\n" {
		t.Errorf("got log %q and error %v", log, err)
	}
}

func TestReport(t *testing.T) {
	strict, lenient := stage{name: "s", suite: everything}, stage{maySkip: true}
	// ran returns the result of events of the form "ACTION TEST".
	ran := func(s stage, err error, events ...string) []*result {
		var stream strings.Builder
		for _, e := range events {
			action, name, _ := strings.Cut(e, " ")
			const format = `{"Action":%q,"Package":"ferryman/p","Test":%q,"Output":%q}` + "\n"
			fmt.Fprintf(&stream, format, "run", name, "")
			fmt.Fprintf(&stream, format, "output", name, "  why\n")
			fmt.Fprintf(&stream, format, action, name, "")
		}
		res := &result{stage: s}
		res.finish(errors.Join(err, res.read(strings.NewReader(stream.String()), io.Discard, false)), false)
		return []*result{res}
	}
	skipsA, exit := ran(lenient, nil, "skip TestA", "pass TestB"), errors.New("exit status 1")
	expected := []test{{pkg: "./p", name: "TestA"}}
	for _, c := range []struct {
		results  []*result
		deferred []stage
		ok       bool
		want     string
	}{
		{append(ran(strict, nil, "pass TestA"), skipsA...), nil, true, "2 passed, 0 failed, 1 skipped"},
		{skipsA, []stage{strict}, true, "deferred test: ./p TestA (s)"},
		{skipsA, nil, false, "TestA was skipped everywhere: why"},
		{ran(lenient, nil, "skip TestA/x", "pass TestA"), nil, false, "TestA/x was skipped everywhere"},
		{ran(strict, nil, "skip TestA"), []stage{strict}, false, "skipped in a stage that must run it"},
		{ran(strict, nil, "pass TestB"), nil, false, "TestA ran in no stage"},
		{ran(strict, exit, "fail TestA"), nil, false, "failed: s: ./p TestA: why"},
		{ran(strict, exit, "pause TestA"), nil, false, "did not finish: why"},
		{ran(strict, exit, "pass TestA"), nil, false, "exit status 1"},
		{ran(stage{scenarios: "x"}, nil, "pass TestA/x", "pass TestA"), nil, true, "2 passed"},
		{ran(stage{scenarios: "x y"}, nil, "pass TestA/x", "pass TestA"), nil, false, "scenario y did not run"},
		{ran(strict, nil), nil, false, "no matching test ran"},
	} {
		var out strings.Builder
		err := report{results: c.results, deferred: c.deferred, expected: expected}.print(&out)
		if (err == nil) != c.ok || !strings.Contains(out.String(), c.want) {
			t.Errorf("want ok = %v and %q; got %v and\n%s", c.ok, c.want, err, &out)
		}
	}
}
