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
	deadline time.Duration // a rotating job that would not end by then is left out; zero for none
	logDir   string
	out      io.Writer
}

// run returns when all jobs have ended. Once ctx is done, it starts no more.
func (r runner) run(ctx context.Context, jobs []job) (results []*result) {
	q, ended, began := queue{waiting: jobs, parallel: r.parallel}, make(chan *result), time.Now()
	for {
		q.waiting = filter(q.waiting, func(j job) bool {
			late := r.deadline > 0 && j.tier == rotating && time.Since(began)+j.duration()*5/4 > r.deadline
			if late {
				fmt.Fprintf(r.out, "== leaving %s for a later run, because this one is behind its estimate\n", j.name)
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

func (r runner) runJob(ctx context.Context, j job) *result {
	e := execution{job: j, res: &result{job: j}, alone: r.parallel == 1}
	log, err := os.Create(r.logFile(j.stage))
	if err == nil {
		defer log.Close()
		if e.out = log; e.alone {
			e.out = io.MultiWriter(log, r.out)
		}
		err = e.run(ctx)
	}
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
