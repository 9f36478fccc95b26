package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// A runner runs jobs side by side, and keeps the output of each in a file.
type runner struct {
	parallel int
	deadline time.Time // after which only core jobs may run; zero for none
	logDir   string
	out      io.Writer
}

// run returns when all jobs have ended. Once ctx is done, it starts no more.
func (r runner) run(ctx context.Context, jobs []job) (results []*result) {
	q, ended, began := queue{waiting: jobs, parallel: r.parallel}, make(chan *result), time.Now()
	for {
		q.waiting = filter(q.waiting, func(j job) bool {
			needs := time.Duration(float64(j.duration()) * 5 / 4 * slowdown(results))
			late := r.limits(j) && time.Until(r.deadline) < needs
			if late {
				fmt.Fprintf(r.out, "== leaving %s for a later run, because it would not end in time\n", j.name)
			}
			return !late
		})
		if ctx.Err() == nil {
			for _, j := range q.start() {
				fmt.Fprintf(r.out, "== [%s] starting %s\n", time.Since(began).Round(time.Second), j.name)
				go func() { ended <- r.runJob(ctx, j) }()
			}
		}
		if len(q.running) == 0 {
			return results
		}
		res := <-ended
		q.finish(res.job)
		if res.outOfTime {
			fmt.Fprintf(r.out, "== leaving %s for a later run, because it has not ended in time\n", res.job.name)
			continue
		}
		results = append(results, res)
		if r.parallel > 1 {
			r.printLog(res.job.stage)
		}
		fmt.Fprintf(r.out, "== [%s] %s\n", time.Since(began).Round(time.Second), res)
		for _, failure := range res.failures() {
			fmt.Fprintln(r.out, "failed:", failure)
		}
	}
}

// limits reports whether the deadline applies to j.
func (r runner) limits(j job) bool { return !r.deadline.IsZero() && j.tier < core }

// slowdown returns how many times the recorded CPU time the jobs have taken, and at least 1.
func slowdown(results []*result) float64 {
	var used, recorded float64
	for _, r := range results {
		if r.job.cpu > 0 {
			used, recorded = used+r.testCPU.Seconds(), recorded+float64(r.job.cpu)
		}
	}
	return max(1, used/max(1, recorded))
}

func (r runner) runJob(ctx context.Context, j job) *result {
	if r.limits(j) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, r.deadline)
		defer cancel()
	}
	e := execution{job: j, res: &result{job: j}, alone: r.parallel == 1}
	log, err := os.Create(r.logFile(j.stage))
	if err == nil {
		defer log.Close()
		if e.out = log; e.alone {
			e.out = io.MultiWriter(log, r.out)
		}
		err = e.run(ctx)
	}
	// The deadline excuses only the failures that it has caused.
	failedEarlier := !e.res.firstFailure.IsZero() && e.res.firstFailure.Before(r.deadline)
	e.res.outOfTime = err != nil && ctx.Err() == context.DeadlineExceeded && !failedEarlier
	e.res.finish(err, j.subtest != "" && !j.namesTests())
	return e.res
}

var notInFileNames = regexp.MustCompile(`[^a-z0-9.]+`)

func (r runner) logFile(s stage) string {
	return filepath.Join(r.logDir, notInFileNames.ReplaceAllString(strings.ToLower(s.name), "-")+".log")
}

func (r runner) printLog(s stage) {
	if text, err := os.ReadFile(r.logFile(s)); err != nil {
		fmt.Fprintln(r.out, err)
	} else {
		fmt.Fprintf(r.out, "-- output of %s\n%s", s.name, text)
	}
}
