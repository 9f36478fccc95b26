package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/internal/testing/testflag"
)

// benchmarkOrSoak matches the only tests that may stay out of the rotation.
var benchmarkOrSoak = regexp.MustCompile(`Benchmark`)

// realJobs returns the jobs of the table, and the tests of the source tree.
func realJobs(t *testing.T) ([]job, []test) {
	t.Helper()
	tests, err := findTests(os.DirFS("../.."))
	if err != nil {
		t.Fatal(err)
	}
	measured, err := parseTimings(recordedTimings)
	if err != nil {
		t.Fatal(err)
	}
	jobs := expand(table, tests, measured)
	if measured.update(jobs, nil); measured.String() != recordedTimings {
		t.Errorf("%s is unsorted, or names a job that does not exist", timingsFile)
	}
	return jobs, tests
}

func TestTableMatchesTheSourceTree(t *testing.T) {
	jobs, tests := realJobs(t)
	for _, one := range tests {
		runs := func(s stage) bool {
			counts := s.tier == core || s.tier == regular || s.given != "" || s.tier == rotating && !s.maySkip || benchmarkOrSoak.MatchString(one.name)
			return counts && s.includes(one)
		}
		if !slices.ContainsFunc(table, runs) {
			t.Errorf("CI never runs %s in %s; add it to scripts/stages/table.go", one.name, one.pkg)
		}
	}
	for i, j := range jobs {
		if j.in(jobs[:i]) {
			t.Errorf("two jobs are named %q", j.name)
		}
	}
	for _, s := range table {
		if strings.Contains(s.name, "/") || (s.tier == rotating) != (s.covers != "") {
			t.Errorf("stage %q needs a name without a slash, and covers if it is a rotating stage", s.name)
		}
		for s.tests = range strings.FieldsSeq(s.tests) {
			if !slices.ContainsFunc(tests, s.includes) {
				t.Errorf("stage %q: no test matches %s", s.name, s.tests)
			}
		}
	}
}

// A stage fails unless its scenarios pass, so declaring them is not enough to satisfy CI.
func TestEveryRunCoversEveryEngineAndRelease(t *testing.T) {
	jobs, _ := realJobs(t)
	selected := selectForCI(jobs, &history{}, nil)
	least := core
	require := func(need, what string, matches func(job) bool) {
		t.Helper()
		if !slices.ContainsFunc(selected, func(j job) bool {
			return j.tier >= least && slices.Contains(j.allNeeds(), need) && !j.maySkip && matches(j)
		}) {
			t.Errorf("no %s job that needs %s runs %s", least, need, what)
		}
	}
	scenario := func(need, name string) {
		require(need, name, func(j job) bool { return slices.Contains(strings.Fields(j.scenarios), name) })
	}
	for _, server := range []string{"postgresql", "postgresql=18", "redis-releases", "ndb-restore"} {
		for _, name := range []string{"upgrade", "rollback", "failover", "partition", "backup", "restore"} {
			scenario(server, name)
		}
	}
	test := func(need, name string) { require(need, name, func(j job) bool { return j.tests == name }) }
	test("release", "UpgradeFromReleaseDuringRollout")
	for need, name := range map[string]string{
		"postgresql": "PostgreSQLIsLinearizableUnderPartitions", "disks": "DefaultsLoseNoRow",
		"image=postgresql": "StoppedAgentsLeavePostgreSQLServing", "image=major": "PoolerQuickStart",
	} {
		test(need, name)
	}
	test("release", "MixedAgentVersions")
	test("root", "OpensDataOfEveryRelease")
	least = regular
	scenario("image=major", "undo")
	test("release", "PostgreSQLFromReleaseOnHosts")
	if !slices.ContainsFunc(selected, func(j job) bool {
		return j.tier == core && j.packages == "./..." && j.tests+j.skip+j.flags+j.env == ""
	}) {
		t.Error("no core job runs a plain go test ./...")
	}
}

func passing(jobs []job) (results []*result) {
	for _, j := range jobs {
		results = append(results, &result{job: j})
	}
	return results
}

func TestCIRunsAStageWhoseProgramsAreGiven(t *testing.T) {
	for path, want := range map[string]int{"": 0, "/opt/rondb": 1} {
		t.Setenv("GIVEN_HOME", path)
		all := expand([]stage{{name: "given", tier: manual, given: "GIVEN_HOME"}}, nil, nil)
		if got := selectForCI(all, &history{}, nil); len(got) != want {
			t.Errorf("with the path %q, CI runs %d jobs", path, len(got))
		}
		var out strings.Builder
		if _ = (report{deferred: all}).print(&out); want == 0 && !strings.Contains(out.String(), "GIVEN_HOME is not set") {
			t.Errorf("the report is %q", &out)
		}
	}
}

func TestEveryRotatingJobFitsBesideTheCore(t *testing.T) {
	jobs, _ := realJobs(t)
	always := slices.Clip(filter(selectForCI(jobs, &history{}, nil), func(j job) bool { return j.tier > rotating }))
	for _, j := range filter(jobs, func(j job) bool { return j.tier == rotating }) {
		if excess := estimate(append(always, j), maxParallel) - ciBudget; excess > 0 {
			t.Errorf("%s and the core and regular stages exceed the budget by %s; split the job", j.name, excess)
		}
	}
}

func TestRotationReachesEveryJobWithinTheBudget(t *testing.T) {
	testflag.Slow(t)
	jobs, _ := realJobs(t)
	rotation := filter(jobs, func(j job) bool { return j.tier == rotating })
	h := &history{Jobs: map[string]lastRun{}}
	for slices.ContainsFunc(rotation, func(j job) bool { return h.Jobs[j.name].Run == 0 }) {
		selected := selectForCI(jobs, h, nil)
		if total := estimate(selected, maxParallel); total > ciBudget {
			t.Fatalf("a run takes %s, and the budget is %s", total, ciBudget)
		}
		if !slices.ContainsFunc(rotation, func(j job) bool { return j.in(selected) && h.Jobs[j.name].Run == 0 }) {
			waiting := filter(rotation, func(j job) bool { return h.Jobs[j.name].Run == 0 })
			t.Fatalf("%s does not fit beside the core and regular stages; split it", waiting[0].name)
		}
		h.add(passing(selected), "")
	}
	t.Logf("%d runs reach all %d rotating jobs", h.Runs, len(rotation))
}

func TestSelectForCI(t *testing.T) {
	// Three of these fit in the budget.
	var jobs []job
	for name, covers := range map[string]string{
		"a": "x", "b": "x", "c": "x", "redis": "redis", "redis backups": "redis backup",
	} {
		jobs = append(jobs, job{name: name, covers: covers, files: []string{name + "_test.go"},
			seconds: int(ciBudget.Seconds()) / 3})
	}
	for _, c := range []struct {
		name, failed, changed, want string
	}{
		{name: "in order of the last run", want: "a,b,c"},
		{name: "a failure goes first", failed: "redis", want: "redis,a,b"},
		{name: "every failure runs", failed: "a,b,c,redis", want: "a,b,c,redis"},
		{name: "the closest cover goes first", changed: "redis/backup.go", want: "a,redis backups,redis"},
		{name: "equal covers take turns", changed: "redis/follow.go", want: "a,redis,redis backups"},
		{name: "a changed test goes before covers", changed: "redis/backup.go c_test.go", want: "a,c,redis backups"},
		{name: "another job's test is not covered code", changed: "redis/backup_test.go", want: "a,b,c"},
	} {
		h, changed := &history{Jobs: map[string]lastRun{}}, map[string][]string{}
		for i, name := range []string{"a", "b", "c", "redis", "redis backups"} {
			h.Jobs[name] = lastRun{Run: i + 1, Failed: slices.Contains(strings.Split(c.failed, ","), name)}
			changed[name] = strings.Fields(c.changed)
		}
		var got []string
		for _, j := range selectForCI(jobs, h, changed) {
			got = append(got, j.name)
		}
		if strings.Join(got, ",") != c.want {
			t.Errorf("%s: got %q, want %s", c.name, got, c.want)
		}
	}

	first := map[string]bool{}
	for start := range 40 {
		first[selectForCI(jobs, &history{Start: fmt.Sprint(start)}, nil)[0].name] = true
	}
	if len(first) != len(jobs) {
		t.Errorf("machines without a history begin only with %v", first)
	}
}

func TestHistoryKeepsAFailureUntilTheJobPasses(t *testing.T) {
	file := filepath.Join(t.TempDir(), "cache", "history.json")
	a, b := job{name: "a"}, job{name: "b"}
	for _, run := range []struct {
		head    string
		results []*result
		failed  bool // job a, afterwards
		commit  string
	}{
		{"1", []*result{{job: a, outcomes: outcomes{{status: failed}}}}, true, "1"},
		{"2", passing([]job{b}), true, "1"},
		{"3", passing([]job{a}), false, "3"},
	} {
		h, err := loadHistory(file, run.head)
		if err != nil {
			t.Fatal(err)
		}
		h.add(run.results, run.head)
		if err := h.save(file); err != nil {
			t.Fatal(err)
		}
		if h.Start != "1" || h.Jobs["a"].Failed != run.failed || h.Jobs["a"].Commit != run.commit {
			t.Errorf("after commit %s: %+v", run.head, h)
		}
	}
}

func TestNamedJobs(t *testing.T) {
	jobs := expand([]stage{
		{name: "one", suite: everything},
		{name: "one more", suite: everything, split: true},
		{name: "script", script: "true"},
	}, []test{{name: "TestA"}, {name: "TestAB"}}, nil)
	for arg, want := range map[string]string{
		"one":                 "one:",
		"one/TestA/x":         "one:TestA/x",
		"one more":            "one more/TestA: one more/TestAB:",
		"one more/TestA":      "one more/TestA:",
		"one more/TestA/kill": "one more/TestA:kill",
		"one more/TestC":      "",
		"script/x":            "",
	} {
		named, err := namedJobs(jobs, []string{arg})
		var got []string
		for _, j := range named {
			got = append(got, j.name+":"+j.subtest)
		}
		if strings.Join(got, " ") != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %q and error %v, want %q", arg, got, err, want)
		}
	}
}

func TestQueue(t *testing.T) {
	light := job{suite: e2e, timing: timing{100, 10}}
	heavy := job{suite: e2e, tier: core, timing: timing{100, 200}}
	lightCore := job{suite: e2e, tier: core, timing: timing{100, 10}}
	unisolated := job{timing: timing{100, 10}}
	heavyRegular := job{suite: e2e, tier: regular, timing: timing{100, 200}}
	coreBackground := job{background: true, tier: core, timing: timing{100, 100}}
	background := job{background: true, timing: timing{100, 100}}
	benchmark := job{suite: e2e, tier: manual, timing: timing{100, 10}}
	for _, c := range []struct {
		name     string
		jobs     []job
		parallel int
		first    string // indexes of the stages that start at once
		seconds  int
	}{
		{"limit", []job{light, light, light}, 2, "01", 200},
		{"one at a time", []job{light, background}, 1, "0", 200},
		{"load", []job{heavy, light}, 4, "0", 200},
		{"core first", []job{lightCore, heavy, light, lightCore}, 4, "03", 300},
		{"regular before rotating", []job{lightCore, heavyRegular, light, background}, 4, "03", 300},
		{"only core jobs slow down a core job", []job{coreBackground, lightCore, light}, 4, "01", 200},
		{"shared network", []job{unisolated, unisolated, light}, 4, "02", 200},
		{"one in the background", []job{heavy, background, background}, 4, "01", 300},
		{"benchmarks run alone", []job{benchmark, light, background}, 4, "0", 200},
	} {
		jobs := c.jobs
		for i := range jobs {
			jobs[i].name = fmt.Sprint(i)
		}
		q, first := queue{waiting: jobs, parallel: c.parallel}, ""
		for _, j := range q.start() {
			first += j.name
		}
		if seconds := int(estimate(jobs, c.parallel).Seconds()); first != c.first || seconds != c.seconds {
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

func TestOnlyCoreJobsRunAfterTheDeadline(t *testing.T) {
	t.Chdir("../..")
	for _, c := range []struct {
		within time.Duration
		jobs   []job
		want   string
	}{
		{time.Hour, []job{
			{name: "core", script: "true", tier: core, seconds: 7200},
			{name: "regular", script: "true", tier: regular, seconds: 7200},
			{name: "rotating", script: "true", seconds: 7200},
			{name: "short", script: "false", seconds: 1},
		}, "core:true short:false"},
		{time.Second, []job{
			{name: "endless", script: "sleep 600", tier: regular},
			{name: "core", script: "true", tier: core},
		}, "core:true"},
	} {
		r := runner{parallel: 1, deadline: time.Now().Add(c.within), logDir: t.TempDir(), out: io.Discard}
		var ran []string
		for _, res := range r.run(t.Context(), c.jobs) {
			ran = append(ran, fmt.Sprint(res.job.name, ":", res.passed()))
		}
		if got := strings.Join(ran, " "); got != c.want {
			t.Errorf("ran %q, want %q", got, c.want)
		}
	}
}

func TestSlowdown(t *testing.T) {
	took := func(recorded int, used time.Duration) *result { return &result{job: job{cpu: recorded}, testCPU: used} }
	for _, c := range []struct {
		results []*result
		want    float64
	}{
		{nil, 1},
		{[]*result{took(60, time.Second)}, 1},
		{[]*result{took(60, time.Minute), took(60, 4*time.Minute), took(0, time.Hour)}, 2.5},
	} {
		if got := slowdown(c.results); got != c.want {
			t.Errorf("got %v, want %v", got, c.want)
		}
	}
}

func TestASkippedLongCaseNeedsAStageThatRunsIt(t *testing.T) {
	for name, want := range map[string]string{"TestSingleAndDoubleProcessFaults": deferred, "TestClusterLifecycle": failed} {
		const format = `{"Action":%q,"Package":"ferryman/test/e2e","Test":"%s/case","Output":%q}` + "\n"
		events := fmt.Sprintf(format, "run", name, "set "+long) + fmt.Sprintf(format, "skip", name, "")
		res := &result{job: job{stage: stage{suite: e2e}}}
		if err := res.read(strings.NewReader(events), io.Discard, false); err != nil || res.outcomes.count(want) != 1 {
			t.Errorf("%s: got %#v and error %v, want %s", name, res.outcomes, err, want)
		}
	}
}

func TestReport(t *testing.T) {
	strict, lenient := stage{name: "s", suite: everything}, stage{maySkip: true}
	// ran returns the result of events of the form "ACTION TEST [OUTPUT]".
	ran := func(s stage, err error, events ...string) []*result {
		var stream strings.Builder
		for _, e := range events {
			action, rest, _ := strings.Cut(e, " ")
			name, output, _ := strings.Cut(rest, " ")
			const format = `{"Action":%q,"Package":"ferryman/p","Test":%q,"Output":%q}` + "\n"
			fmt.Fprintf(&stream, format, "run", name, "")
			fmt.Fprintf(&stream, format, "output", name, "  why "+output+"\n")
			fmt.Fprintf(&stream, format, action, name, "")
		}
		res := &result{job: job{stage: s}}
		res.finish(errors.Join(err, res.read(strings.NewReader(stream.String()), io.Discard, false)), false)
		return []*result{res}
	}
	skipsA, exit := ran(lenient, nil, "skip TestA", "pass TestB"), errors.New("exit status 1")
	tooSlow := ran(lenient, nil, "skip TestA "+strings.Repeat("long output ", 500)+slow, "pass TestB")
	withSlow := job{name: "with slow", suite: everything, maySkip: true, env: slow}
	expected := []test{{pkg: "./p", name: "TestA"}}
	for _, c := range []struct {
		results  []*result
		deferred []job
		ok       bool
		want     string
	}{
		{append(ran(strict, nil, "pass TestA"), skipsA...), nil, true, "2 passed, 0 failed, 1 skipped"},
		{skipsA, []job{{stage: strict}}, true, "deferred test: ./p TestA (s)"},
		{skipsA, nil, false, "TestA was skipped everywhere: why"},
		{skipsA, []job{withSlow}, false, "TestA was skipped everywhere: why"},
		{tooSlow, []job{withSlow}, true, "deferred test: ./p TestA (with slow)"},
		{ran(lenient, nil, "skip TestA/x", "pass TestA"), nil, false, "TestA/x was skipped everywhere"},
		{ran(strict, nil, "skip TestA"), []job{{stage: strict}}, false, "skipped in a stage that must run it"},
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

func TestSummaryShowsAnErrorBetweenLongMessages(t *testing.T) {
	noise := "    a_test.go:1: noise\n" + strings.Repeat("        more noise\n", 500)
	const cause = "a_test.go:2: the primary is down"
	var progress strings.Builder
	for line := range 30 {
		fmt.Fprintf(&progress, "    b_test.go:%d: progress\n", line)
	}
	const sameLine = "    a_test.go:2: a helper's progress\n"
	got := summarize(progress.String() + noise + sameLine + sameLine + "    " + cause + "\n" + strings.Repeat(noise, 30))
	if !strings.Contains(got, cause) || len(got) > len(noise) {
		t.Errorf("got %q, want a short summary with %q", got, cause)
	}
}
