package main

import (
	"cmp"
	"crypto/sha256"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"
)

// ciBudget limits the estimate of a run. A new machine needs the rest of CI's 70 minutes for setup
// and compilation.
const ciBudget = 55 * time.Minute

// The ranks of rotating jobs, apart from the number of patterns in covers that a change matches.
const (
	rankTestChanged = 10 + iota
	rankWaitedLongest
)

// selectForCI returns the core jobs, those that failed when they last ran, the regular jobs, and as
// many rotating jobs as fit in the budget: the one that has waited longest, those that cover
// changed files, and then the others. Among equals, the one that has waited longer goes first.
func selectForCI(all []job, h *history, changed map[string][]string) []job {
	jobs := filter(all, func(j job) bool { return j.tier == core })
	others := filter(all, func(j job) bool { return j.tier < core })
	shuffled := func(j job) string { sum := sha256.Sum256([]byte(h.Start + j.name)); return string(sum[:]) }
	slices.SortFunc(others, func(a, b job) int {
		return cmp.Or(cmp.Compare(h.Jobs[a.name].Run, h.Jobs[b.name].Run), cmp.Compare(shuffled(a), shuffled(b)))
	})
	for i, j := range others {
		if h.Jobs[j.name].Failed { // a run must not pass by leaving it out
			others[i].tier, others[i].reason = core, "failed in its last run"
			jobs = append(jobs, others[i])
		}
	}
	jobs = append(jobs, filter(others, func(j job) bool { return j.tier == regular })...)

	rotation := filter(others, func(j job) bool { return j.tier == rotating })
	ranks := map[string]int{}
	for i, j := range rotation {
		rank, reason := j.coverage(changed[j.name])
		if i == 0 { // or code that changes all the time would starve the other jobs
			rank, reason = rankWaitedLongest, "has waited longest"
		}
		ranks[j.name], rotation[i].reason = rank, reason
	}
	slices.SortStableFunc(rotation, func(a, b job) int { return cmp.Compare(ranks[b.name], ranks[a.name]) })

	for _, j := range rotation {
		if more := append(slices.Clip(jobs), j); estimate(more, maxParallel) <= ciBudget {
			jobs = more
		}
	}
	return jobs
}

// coverage ranks how closely the job's tests concern the changed files, and names the closest.
func (j job) coverage(changed []string) (rank int, reason string) {
	var patterns []*regexp.Regexp
	for p := range strings.FieldsSeq(j.covers) {
		patterns = append(patterns, regexp.MustCompile(p))
	}
	reason = "its turn"
	for _, file := range changed {
		matches := 0
		for _, p := range patterns {
			if !strings.HasSuffix(file, "_test.go") && p.MatchString(file) {
				matches++
			}
		}
		if slices.Contains(j.files, file) {
			matches = rankTestChanged
		} else if slices.Contains(strings.Fields(j.packages), "./"+path.Dir(file)) {
			matches = max(matches, 1) // such as a fixture
		}
		if matches > rank {
			rank, reason = matches, "covers "+file
		}
	}
	return rank, reason
}
