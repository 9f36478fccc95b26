package main

import (
	"regexp"
	"slices"
	"strings"
	"sync"
)

// A tier says when CI runs a stage. Of the first three, a higher tier starts earlier.
type tier int

const (
	rotating tier = iota // when selectForCI finds time for it
	regular              // unless the machine is too slow to run it after the core stages
	core                 // always
	manual               // never: a benchmark, a soak test or a longer variant of another stage
)

func (t tier) String() string { return [...]string{"rotating", "regular", "core", "manual"}[t] }

// A stage is a set of tests, or a script, with the setup that it needs. Its lists are separated by
// spaces.
type stage struct {
	name  string
	tier  tier
	needs string // arguments of scripts/lab/provide
	env   string // NAME=VALUE

	// covers has regular expressions for the paths whose changes the stage is likely to break. The
	// more of them one changed file matches, the sooner CI runs the stage.
	covers string

	// given names a variable with the path of programs that cannot be installed. CI runs the stage
	// as a core stage if it is set. The tier must be manual.
	given string

	// split makes each test a job of its own, with fresh hosts or servers.
	split bool
	// variants makes a job of each entry, which is the end of the job's name and its further needs.
	variants [][2]string

	// background is for a stage that only computes, and has no deadlines and no servers. It runs
	// beside the other stages at low priority.
	background bool

	script string // run instead of go test

	suite
	tests     string // patterns for whole test names, without "Test"; empty selects all
	skip      string // the same, for tests to leave out
	flags     string // for go test
	scenarios string // names of subtests that must pass
	maySkip   bool   // a skipped test is not a failure, if another stage runs it
}

// A suite says which packages a stage tests, and where their tests run.
type suite struct {
	packages    string
	tag         string   // build tag
	wrappers    []string // commands in scripts/lab, for go test -exec
	setup       string   // needs that all stages of the suite have
	memory      string   // of each lab host
	typicalLoad float64  // in cores, assumed for stages that were not measured
}

// includes reports whether the stage runs t.
func (s stage) includes(t test) bool {
	matches := func(names string) bool { return compile(pattern(names)).MatchString(t.name) }
	return (s.packages == "./..." || slices.Contains(strings.Fields(s.packages), t.pkg)) &&
		(t.tag == "" || t.tag == s.tag) &&
		(s.tests == "" || matches(s.tests)) &&
		(s.skip == "" || !matches(s.skip))
}

var compiled sync.Map // every stage's patterns are matched against every test

func compile(expr string) *regexp.Regexp {
	re, ok := compiled.Load(expr)
	if !ok {
		re, _ = compiled.LoadOrStore(expr, regexp.MustCompile(expr))
	}
	return re.(*regexp.Regexp)
}

// pattern converts a list of test names to an argument of go test -run.
func pattern(names string) string {
	if names == "" {
		return "."
	}
	return "^Test(" + strings.Join(strings.Fields(names), "|") + ")$"
}

func (s stage) allNeeds() []string { return strings.Fields(s.setup + " " + s.needs) }

func (s stage) isLong() bool { return slices.Contains(strings.Fields(s.env), long) }

// onHosts reports whether the suite boots hosts with systemd.
func (s suite) onHosts() bool {
	return slices.ContainsFunc(s.wrappers, func(w string) bool { return w == "host" || strings.HasPrefix(w, "lab ") })
}

// isolated reports whether the tests have their own network, mounts and process IDs.
func (s suite) isolated() bool { return s.onHosts() || slices.Contains(s.wrappers, "own-network") }
