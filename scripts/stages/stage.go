package main

import (
	"regexp"
	"slices"
	"strings"
)

// A tier says when CI runs a stage.
type tier int

const (
	rotating tier = iota // when a recent change touches it, and in rotation
	core                 // always
	manual               // never: a longer variant of another stage
)

func (t tier) String() string { return [...]string{"rotating", "core", "manual"}[t] }

// A stage is one run of go test or of a script. Its lists are separated by spaces.
type stage struct {
	name    string
	tier    tier
	seconds int    // estimate for two idle cores
	covers  string // path prefixes; a change there makes CI prefer this stage
	needs   string // arguments of scripts/lab/provide
	env     string // NAME=VALUE

	command string // run instead of go test

	suite
	tests   string // patterns for whole test names, without "Test"; empty selects all
	skip    string // the same, for tests to leave out
	flags   string // for go test
	maySkip bool   // a skipped test is not a failure, if another stage runs it
}

// A suite says which packages a stage tests, and where their tests run.
type suite struct {
	packages string
	tag      string   // build tag
	wrappers []string // commands in scripts/lab, for go test -exec
	setup    string   // needs that all stages of the suite have
	memory   string   // of each lab host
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

// touchedBy reports whether the stage covers any of the files.
func (s stage) touchedBy(files []string) bool {
	for prefix := range strings.FieldsSeq(s.covers) {
		if slices.ContainsFunc(files, func(f string) bool { return strings.HasPrefix(f, prefix) }) {
			return true
		}
	}
	return false
}
