package main

import (
	"cmp"
	"slices"
	"time"
)

const (
	// The schedule is the same on every machine, and is made for two cores and 24 GB of memory.
	cores       = 2
	maxLoad     = 1.5 // cores; the remainder absorbs bursts, and background stages use it meanwhile
	maxParallel = 4
)

// A queue decides which jobs run side by side.
type queue struct {
	waiting, running []job
	parallel         int // limits the running jobs; if it exceeds 1, one background job is extra
}

// start marks the jobs that may start now as running, and returns them. A job may overtake one that
// has to wait, unless that has a higher tier. A background job delays nobody, and overtakes any.
func (q *queue) start() (started []job) {
	var waiting []job
	for _, j := range q.waiting {
		precedes := func(other job) bool { return other.tier > j.tier && other.tier != manual && !other.background }
		starves := func(other job) bool { return other.tier == core && other.background && j.tier < core }
		yields := slices.ContainsFunc(waiting, precedes) || slices.ContainsFunc(q.running, starves)
		if (j.background || !yields) && q.admits(j) {
			started, q.running = append(started, j), append(q.running, j)
		} else {
			waiting = append(waiting, j)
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

// estimate returns how long the jobs take, without setup and compilation.
func estimate(jobs []job, parallel int) time.Duration {
	q, progress, total := queue{waiting: jobs, parallel: parallel}, map[string]float64{}, 0.0
	for q.start(); len(q.running) > 0; q.start() {
		idle := float64(cores)
		for _, j := range q.running {
			if !j.background {
				idle -= j.load()
			}
		}
		speed := func(j job) float64 {
			if j.background {
				return min(1, max(1e-6, idle)/j.load())
			}
			return 1
		}
		remaining := func(j job) float64 { return (float64(j.seconds) - progress[j.name]) / speed(j) }
		next := slices.MinFunc(q.running, func(a, b job) int { return cmp.Compare(remaining(a), remaining(b)) })
		step := remaining(next)
		for _, j := range q.running {
			progress[j.name] += step * speed(j)
		}
		total += step
		q.finish(next)
	}
	return time.Duration(total * float64(time.Second)).Round(time.Second)
}
