package main

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
)

const (
	shares = 8 // of the rotation

	// The schedule is the same on every machine, and is made for two cores and 24 GB of memory.
	cores       = 2
	maxLoad     = 1.5 // cores; the remainder absorbs bursts, and background stages use it meanwhile
	maxParallel = 4
)

// A job is a stage that was selected to run.
type job struct {
	stage
	subtest string // pattern; empty selects all
}

// schedule returns CI's jobs: the core stages, and then one share of the rotation.
func schedule(stages []stage, share int) []job {
	rotation := jobsOf(stages, func(s stage) bool { return s.tier == rotating && s.share == share })
	slices.SortStableFunc(rotation, func(a, b job) int { return cmp.Compare(b.seconds, a.seconds) })
	return append(jobsOf(stages, func(s stage) bool { return s.tier == core }), rotation...)
}

func jobsOf(stages []stage, selected func(stage) bool) (jobs []job) {
	for _, s := range stages {
		if selected(s) {
			jobs = append(jobs, job{stage: s})
		}
	}
	return jobs
}

// shareOfHead returns the share for the date of HEAD in UTC. Each day has the next one.
func shareOfHead() (int, error) {
	cmd := exec.Command("git", "log", "-1", "--format=%ct")
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return 0, fmt.Errorf("%s: %w; --ci needs a clone with its history", cmd, err)
	}
	seconds, err := strconv.Atoi(strings.TrimSpace(string(out)))
	return (seconds/(24*60*60)+1)%shares + 1, err
}

// A queue decides which jobs run side by side.
type queue struct {
	waiting, running []job
	parallel         int // limits the running jobs; if it exceeds 1, one background job is extra
}

// start marks the jobs that may start now as running, and returns them. A job may overtake one that
// has to wait, but only a core job overtakes a core job.
func (q *queue) start() (started []job) {
	var waiting []job
	coreWaits := false
	for _, j := range q.waiting {
		if (j.tier == core || !coreWaits) && q.admits(j) {
			started, q.running = append(started, j), append(q.running, j)
		} else {
			waiting = append(waiting, j)
			coreWaits = coreWaits || j.tier == core && !j.background
		}
	}
	q.waiting = waiting
	return started
}

func (q *queue) finish(j job) {
	i := slices.IndexFunc(q.running, func(r job) bool { return r.name == j.name })
	q.running = slices.Delete(q.running, i, i+1)
}

func (q *queue) admits(j job) bool {
	count, load := 1, j.load()
	for _, r := range q.running {
		switch {
		case q.parallel == 1, j.tier == manual, r.tier == manual, j.background && r.background:
			return false
		case j.background, r.background:
		case !j.isolated() && !r.isolated():
			return false
		default:
			count, load = count+1, load+r.load()
		}
	}
	return count == 1 || count <= q.parallel && load <= maxLoad
}

// estimate returns the seconds that the jobs take, without setup and compilation.
func estimate(jobs []job, parallel int) (seconds int) {
	q, progress := queue{waiting: jobs, parallel: parallel}, map[string]float64{}
	for q.start(); len(q.running) > 0; seconds++ {
		idle := float64(cores)
		for _, j := range q.running {
			if !j.background {
				idle -= j.load()
			}
		}
		for _, j := range slices.Clone(q.running) {
			speed := 1.0
			if j.background {
				speed = min(1, max(0, idle)/j.load())
			}
			if progress[j.name] += speed; progress[j.name] >= float64(j.seconds) {
				q.finish(j)
				q.start()
			}
		}
	}
	return seconds
}
