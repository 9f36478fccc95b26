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

const (
	// ciBudget limits the estimate of a run. A new machine needs the rest of ciDeadline for setup
	// and compilation.
	ciBudget = 55 * time.Minute
	// ciDeadline is when the last job should have ended. A run may take 70 minutes, including the
	// first compilation in .ci/run.
	ciDeadline = 64 * time.Minute
)

// The ranks of rotating jobs, apart from the number of patterns in covers that a change matches.
const (
	rankTestChanged = 10 + iota
	rankWaitedLongest
	rankFailed
)

// selectForCI returns the core jobs, and as many rotating jobs as fit in the budget: those that
// failed when they last ran, the one that has waited longest, those that cover changed files, and
// then the others. Among equals, the one that has waited longer goes first.
func selectForCI(all []job, h *history, changed map[string][]string) []job {
	rotation := filter(all, func(j job) bool { return j.tier == rotating })
	shuffled := func(j job) string { sum := sha256.Sum256([]byte(h.Start + j.name)); return string(sum[:]) }
	slices.SortFunc(rotation, func(a, b job) int {
		return cmp.Or(cmp.Compare(h.Jobs[a.name].Run, h.Jobs[b.name].Run), cmp.Compare(shuffled(a), shuffled(b)))
	})
	ranks := map[string]int{}
	for i, j := range rotation {
		rank, reason := j.coverage(changed[j.name])
		if h.Jobs[j.name].Failed {
			rank, reason = rankFailed, "failed in its last run"
			rotation[i].tier = core // a run must not pass by leaving it out
		} else if i == 0 { // or code that changes all the time would starve the other jobs
			rank, reason = rankWaitedLongest, "has waited longest"
		}
		ranks[j.name], rotation[i].reason = rank, reason
	}
	slices.SortStableFunc(rotation, func(a, b job) int { return cmp.Compare(ranks[b.name], ranks[a.name]) })

	jobs := filter(all, func(j job) bool { return j.tier == core })
	for _, j := range rotation {
		if more := append(slices.Clip(jobs), j); j.tier == core || estimate(more, maxParallel) <= ciBudget {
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
