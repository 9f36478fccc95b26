package main

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
)

// A job is one run of go test or of a script: a stage, or one of its variants or tests.
type job struct {
	stage
	timing
	files   []string // that define its tests
	subtest string   // pattern; empty selects all
	reason  string   // for which CI selected it
}

// expand returns the jobs of the stages.
func expand(stages []stage, tests []test, measured timings) (jobs []job) {
	add := func(s stage) {
		j := job{stage: s, timing: cmp.Or(measured[s.name], timing{seconds: unmeasuredSeconds})}
		for _, t := range tests {
			if s.includes(t) && !slices.Contains(j.files, t.file) {
				j.files = append(j.files, t.file)
			}
		}
		jobs = append(jobs, j)
	}
	for _, s := range stages {
		if s.given != "" && os.Getenv(s.given) != "" {
			s.tier = core
		}
		switch {
		case s.split:
			for _, t := range tests {
				if one := s; s.includes(t) {
					one.name, one.tests = s.name+"/"+t.name, strings.TrimPrefix(t.name, "Test")
					add(one)
				}
			}
		case s.variants != nil:
			for _, v := range s.variants {
				one := s
				one.name, one.needs = s.name+"/"+v[0], s.needs+" "+v[1]
				add(one)
			}
		default:
			add(s)
		}
	}
	return jobs
}

func filter(jobs []job, keep func(job) bool) []job {
	return slices.DeleteFunc(slices.Clone(jobs), func(j job) bool { return !keep(j) })
}

func (j job) in(jobs []job) bool {
	return slices.ContainsFunc(jobs, func(other job) bool { return other.name == j.name })
}

// namedJobs returns the jobs that the arguments name. An argument is a stage, a job, or a job
// followed by a slash and a test or subtest.
func namedJobs(all []job, arguments []string) (jobs []job, err error) {
	for _, arg := range arguments {
		before := len(jobs)
		for _, j := range all {
			if strings.HasPrefix(j.name+"/", arg+"/") {
				jobs = append(jobs, j)
			} else if subtest, ok := strings.CutPrefix(arg, j.name+"/"); ok && j.script == "" {
				j.subtest = subtest
				jobs = append(jobs, j)
			}
		}
		if len(jobs) == before {
			return nil, fmt.Errorf("no stage or job is named %q; --list shows them", arg)
		}
	}
	return jobs, nil
}

// namesTests reports whether the part after the job's name selects tests instead of subtests.
func (j job) namesTests() bool {
	return j.subtest != "" && (j.tests == "" || strings.HasPrefix(j.subtest, "Test"))
}

// load returns the average number of cores that the job keeps busy.
func (j job) load() float64 {
	if j.cpu > 0 {
		return float64(j.cpu) / float64(j.seconds)
	}
	return cmp.Or(j.typicalLoad, 1)
}
