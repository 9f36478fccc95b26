// Command stages runs the project's test stages and selects those that CI runs. Start it through
// scripts/lab/test. The stages are defined in table.go.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"text/tabwriter"
	"time"
)

const usage = `usage: scripts/lab/test [OPTION]... [STAGE[/JOB][/SUBTEST]]...

Runs the named stages, or the core and regular stages if none is named. Most stages need root on
Debian 12, and install the packages that they lack.

`

var (
	listFlag     = flag.Bool("list", false, "print the jobs instead of running them")
	ciFlag       = flag.Bool("ci", false, "select the jobs of CI's next run")
	previewFlag  = flag.Bool("preview", false, "with --ci, do not count the run, so that the next one selects the same jobs")
	withinFlag   = flag.Duration("within", time.Hour, "with --ci, the time after which only core jobs may run")
	recordFlag   = flag.Bool("record", false, "write the timings of the jobs that pass to "+timingsFile)
	parallelFlag = flag.Int("parallel", 0, "how many stages may run side by side (default 4; 1 for named stages)")
	allFlag      = flag.Bool("all", false, "select every stage (takes hours)")
	longFlag     = flag.Bool("long", false, "add slow scenarios and more repetitions")
	verboseFlag  = flag.Bool("v", false, "print the output of passing tests too")
)

func main() {
	flag.Usage = func() {
		fmt.Fprint(os.Stderr, usage)
		flag.PrintDefaults()
	}
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "scripts/lab/test:", err)
		os.Exit(1)
	}
}

func run() error {
	if *ciFlag && *allFlag || (*ciFlag || *allFlag) && flag.NArg() > 0 {
		return errors.New("give only one of --ci, --all and stage names")
	}
	tests, err := findTests(os.DirFS("."))
	if err != nil {
		return err
	}
	measured, err := parseTimings(recordedTimings)
	if err != nil {
		return err
	}
	s := session{tests: tests, measured: measured, all: expand(table, tests, measured)}
	switch {
	case *ciFlag:
		return s.runCI()
	case flag.NArg() > 0:
		jobs, err := namedJobs(s.all, flag.Args())
		if err != nil {
			return err
		}
		_, err = s.run(runner{parallel: cmp.Or(*parallelFlag, 1)}, jobs)
		return err
	}
	jobs := filter(s.all, func(j job) bool { return *allFlag && j.given == "" || *listFlag || j.tier == core || j.tier == regular })
	_, err = s.run(runner{parallel: cmp.Or(*parallelFlag, maxParallel)}, jobs)
	return err
}

// A session is one invocation of the command.
type session struct {
	tests    []test
	measured timings
	all      []job
}

// runCI runs the jobs whose turn it is, and adds the run to the machine's history.
func (s session) runCI() error {
	head, err := git("rev-parse", "HEAD")
	if err != nil {
		return err
	}
	file, err := historyFile()
	if err != nil {
		return err
	}
	h, err := loadHistory(file, head)
	if err != nil {
		return err
	}
	changed, err := h.changedFiles(s.all)
	if err != nil {
		return err
	}
	r := runner{parallel: cmp.Or(*parallelFlag, maxParallel), deadline: time.Now().Add(*withinFlag)}
	results, err := s.run(r, selectForCI(s.all, h, changed))
	if results == nil || *previewFlag {
		return err
	}
	h.add(results, head)
	return errors.Join(err, h.save(file))
}

// run lists or runs the jobs. It returns no results if it was interrupted.
func (s session) run(r runner, jobs []job) (results []*result, err error) {
	if *listFlag || *ciFlag {
		if err := printJobs(os.Stdout, jobs, r.parallel); err != nil || *listFlag {
			return nil, err
		}
	}
	if r.parallel > 1 && cpuHierarchies() == nil {
		fmt.Println("running one job at a time, because this user cannot create control groups")
		r.parallel = 1
	}
	if r.logDir, err = os.MkdirTemp("", "ferryman-stages-"); err != nil {
		return nil, err
	}
	fmt.Println("each job's output is kept in", r.logDir)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()

	r.out = os.Stdout
	began := time.Now()
	rep := report{results: r.run(ctx, jobs)}
	if ctx.Err() != nil {
		return nil, errors.New("interrupted")
	}
	if *recordFlag {
		s.measured.update(s.all, rep.results)
		err = s.measured.save()
	}
	if *ciFlag || *allFlag {
		rep.expected = s.tests
		rep.deferred = filter(s.all, func(j job) bool {
			return !slices.ContainsFunc(rep.results, func(r *result) bool { return r.job.name == j.name })
		})
	}
	fmt.Printf("== summary after %s\n", time.Since(began).Round(time.Second))
	return rep.results, errors.Join(err, rep.print(os.Stdout))
}

func printJobs(out io.Writer, jobs []job, parallel int) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "JOB\tSECONDS\tCPU SECONDS\tIN CI")
	for _, j := range jobs {
		cpu := fmt.Sprint(j.cpu)
		if j.cpu == 0 {
			cpu = fmt.Sprintf("~%.0f", j.load()*float64(j.seconds))
		}
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\n", j.name, j.seconds, cpu, cmp.Or(j.reason, j.tier.String()))
	}
	automatic := filter(jobs, func(j job) bool { return j.tier != manual })
	fmt.Fprintf(w, "~ marks an estimate; all but the manual jobs take ~%.0f min, without setup and compilation\n",
		estimate(automatic, parallel).Minutes())
	return w.Flush()
}
