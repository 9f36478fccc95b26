package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// A tier says when CI runs a stage.
type tier int

const (
	rotating tier = iota // on the day of its share
	core                 // always
	manual               // never: a benchmark, a soak test or a longer variant of another stage
)

// A stage is one run of go test or of a script. Its lists are separated by spaces.
type stage struct {
	name    string
	tier    tier
	share   int    // of the rotation, from 1
	seconds int    // estimated duration on two idle cores
	cpu     int    // measured CPU seconds, without compilation; zero if not measured
	needs   string // arguments of scripts/lab/provide
	env     string // NAME=VALUE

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
	matches := func(names string) bool { return regexp.MustCompile(pattern(names)).MatchString(t.name) }
	return (s.packages == "./..." || slices.Contains(strings.Fields(s.packages), t.pkg)) &&
		(t.tag == "" || t.tag == s.tag) &&
		(s.tests == "" || matches(s.tests)) &&
		(s.skip == "" || !matches(s.skip))
}

// pattern converts a list of test names to an argument of go test -run.
func pattern(names string) string {
	if names == "" {
		return "."
	}
	return "^Test(" + strings.Join(strings.Fields(names), "|") + ")$"
}

func (s stage) allNeeds() []string { return strings.Fields(s.setup + " " + s.needs) }

// load returns the average number of cores that the stage keeps busy.
func (s stage) load() float64 {
	if s.cpu > 0 {
		return float64(s.cpu) / float64(s.seconds)
	}
	return cmp.Or(s.typicalLoad, 1)
}

// when describes when CI runs the stage.
func (s stage) when() string {
	return [...]string{rotating: fmt.Sprint("share ", s.share), core: "core", manual: "manual"}[s.tier]
}

// onHosts reports whether the suite boots hosts with systemd.
func (s suite) onHosts() bool {
	return slices.ContainsFunc(s.wrappers, func(w string) bool { return w == "host" || strings.HasPrefix(w, "lab ") })
}

// isolated reports whether the tests have their own network, mounts and process IDs.
func (s suite) isolated() bool { return s.onHosts() || slices.Contains(s.wrappers, "own-network") }
