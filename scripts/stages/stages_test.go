package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestTableMatchesTheSourceTree(t *testing.T) {
	tests, err := findTests(os.DirFS("../.."))
	if err != nil {
		t.Fatal(err)
	}
	for _, one := range tests {
		if !slices.ContainsFunc(table, func(s stage) bool { return s.tier != manual && s.includes(one) }) {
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
		for prefix := range strings.FieldsSeq(s.covers) {
			if files, _ := filepath.Glob("../../" + prefix + "*"); len(files) == 0 {
				t.Errorf("stage %q: no path starts with %s", s.name, prefix)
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

func TestRotationReachesEveryStageWithinTheBudget(t *testing.T) {
	var changed []string
	for _, s := range table {
		changed = append(changed, strings.Fields(s.covers)...)
	}
	ran := map[string]bool{}
	for day := range len(rotation(table)) {
		total := 0
		for _, j := range schedule(table, changed, day) {
			if j.reason != deferred && j.mayStart(time.Duration(total)*time.Second) {
				ran[j.name] = true
				total += j.seconds
			}
		}
		if total > budgetSeconds {
			t.Errorf("day %d takes %d s, and the budget is %d s", day, total, budgetSeconds)
		}
	}
	for _, s := range table {
		if ran[s.name] != (s.tier != manual) {
			t.Errorf("%s stage %q: ran = %v", s.tier, s.name, ran[s.name])
		}
	}
}

func TestSchedule(t *testing.T) {
	jobs := schedule([]stage{
		{name: "due", seconds: rotationSeconds},
		{name: "untouched", seconds: 1, covers: "b/"},
		{name: "large", seconds: 101, covers: "a/"},
		{name: "small", seconds: 90, covers: "b/ a/"},
		{name: "always", seconds: budgetSeconds - rotationSeconds - 100, tier: core},
	}, []string{"a/file.go"}, 0)
	var got []string
	for _, j := range jobs {
		got = append(got, j.name+" "+j.reason)
	}
	want := []string{"always core", "small touched", "due rotation", "untouched deferred", "large deferred"}
	if !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
	if !jobs[0].mayStart(cutoff) || jobs[1].mayStart(cutoff) {
		t.Error("only core stages may start after the cutoff")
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
		{ran(strict, nil), nil, false, "no matching test ran"},
	} {
		var out strings.Builder
		err := report{results: c.results, deferred: c.deferred, expected: expected}.print(&out)
		if (err == nil) != c.ok || !strings.Contains(out.String(), c.want) {
			t.Errorf("want ok = %v and %q; got %v and\n%s", c.ok, c.want, err, &out)
		}
	}

	var out strings.Builder
	err := report{results: skipsA, unavailable: []stage{strict}, expected: expected}.print(&out)
	if err != nil || !strings.Contains(out.String(), "unavailable stage: s") {
		t.Errorf("an unavailable stage: got %v and\n%s", err, &out)
	}
}
