// Command stages runs the project's test stages and selects those that CI runs. Start it through
// scripts/lab/test. The stages are defined in table.go.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"
)

const usage = `usage: scripts/lab/test [OPTION]... [STAGE[/SUBTEST]]...

Runs the named stages, or the core stages if none is named. Most stages need root on Debian 12,
and install the packages that they lack.

`

var (
	listFlag     = flag.Bool("list", false, "print the stages instead of running them")
	ciFlag       = flag.Bool("ci", false, "select the stages that CI runs for HEAD")
	shareFlag    = flag.Int("share", 0, "with --ci, the share of the rotation (default: by the date of HEAD)")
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
	jobs, err := selectJobs(flag.Args())
	if err != nil {
		return err
	}
	r := runner{parallel: maxParallel, out: os.Stdout}
	if *parallelFlag > 0 {
		r.parallel = *parallelFlag
	} else if flag.NArg() > 0 {
		r.parallel = 1
	}
	if *listFlag || *ciFlag {
		if err := printJobs(os.Stdout, jobs, r.parallel); err != nil || *listFlag {
			return err
		}
	}
	if r.parallel > 1 && cpuHierarchies() == nil {
		fmt.Println("running one stage at a time, because this user cannot create control groups")
		r.parallel = 1
	}
	if r.logDir, err = os.MkdirTemp("", "ferryman-stages-"); err != nil {
		return err
	}
	fmt.Println("each stage's output is kept in", r.logDir)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()

	began := time.Now()
	rep := report{results: r.run(ctx, jobs)}
	if ctx.Err() != nil {
		return errors.New("interrupted")
	}
	if *ciFlag || *allFlag {
		rep.deferred = slices.DeleteFunc(slices.Clone(table), func(s stage) bool {
			return slices.ContainsFunc(jobs, func(j job) bool { return j.name == s.name })
		})
		if rep.expected, err = findTests(os.DirFS(".")); err != nil {
			return err
		}
	}
	fmt.Printf("== summary after %s\n", time.Since(began).Round(time.Second))
	return rep.print(os.Stdout)
}

// selectJobs returns the jobs that the command line asks for.
func selectJobs(names []string) ([]job, error) {
	switch {
	case *ciFlag && *allFlag, (*ciFlag || *allFlag) && len(names) > 0:
		return nil, errors.New("give only one of --ci, --all and stage names")
	case *shareFlag != 0:
		if !*ciFlag || *shareFlag < 1 || *shareFlag > shares {
			return nil, fmt.Errorf("--share needs --ci and a number from 1 to %d", shares)
		}
		return schedule(table, *shareFlag), nil
	case *ciFlag:
		share, err := shareOfHead()
		return schedule(table, share), err
	case len(names) > 0:
		return namedJobs(table, names)
	}
	return jobsOf(table, func(s stage) bool { return *allFlag || *listFlag || s.tier == core }), nil
}

func namedJobs(stages []stage, names []string) ([]job, error) {
	var jobs []job
	for _, arg := range names {
		name, subtest, _ := strings.Cut(arg, "/")
		i := slices.IndexFunc(stages, func(s stage) bool { return s.name == name })
		if i < 0 {
			return nil, fmt.Errorf("no stage is named %q; --list shows the stages", name)
		}
		if subtest != "" && stages[i].script != "" {
			return nil, fmt.Errorf("stage %q has no subtests", name)
		}
		jobs = append(jobs, job{stage: stages[i], subtest: subtest})
	}
	return jobs, nil
}

func printJobs(out io.Writer, jobs []job, parallel int) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "STAGE\tSECONDS\tCPU SECONDS\tIN CI")
	for _, j := range jobs {
		cpu := fmt.Sprint(j.cpu)
		if j.cpu == 0 {
			cpu = fmt.Sprintf("~%.0f", j.load()*float64(j.seconds))
		}
		fmt.Fprintf(w, "%s\t~%d\t%s\t%s\n", j.name, j.seconds, cpu, j.when())
	}
	fmt.Fprintf(w, "~ marks an estimate; the total is ~%d min, without setup and compilation\n",
		(estimate(jobs, parallel)+59)/60)
	return w.Flush()
}
