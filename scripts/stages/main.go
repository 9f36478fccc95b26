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
	listFlag    = flag.Bool("list", false, "print the stages instead of running them")
	ciFlag      = flag.Bool("ci", false, "select the stages that CI runs for HEAD")
	allFlag     = flag.Bool("all", false, "select every stage (takes hours)")
	longFlag    = flag.Bool("long", false, "add slow scenarios and more repetitions")
	verboseFlag = flag.Bool("v", false, "print the output of passing tests too")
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
	if *listFlag {
		return printJobs(os.Stdout, jobs, !*ciFlag)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	if *ciFlag {
		if err := printJobs(os.Stdout, jobs, false); err != nil {
			return err
		}
	}

	var rep report
	began := time.Now()
	for _, j := range jobs {
		if j.reason == deferred || *ciFlag && !j.mayStart(time.Since(began)) {
			rep.deferred = append(rep.deferred, j.stage)
			continue
		}
		fmt.Printf("== %s\n", j.name)
		res := j.execute(ctx, os.Stdout)
		if res.unavailable && flag.NArg() == 0 { // a stage that was asked for by name fails instead
			rep.unavailable = append(rep.unavailable, j.stage)
			continue
		}
		fmt.Printf("== %s\n", res)
		rep.results = append(rep.results, res)
		if ctx.Err() != nil {
			return errors.New("interrupted")
		}
	}
	if *ciFlag || *allFlag {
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
	case *ciFlag:
		changed, day, err := recentChanges()
		return schedule(table, changed, day), err
	case len(names) > 0:
		return namedJobs(table, names)
	}
	var jobs []job
	for _, s := range table {
		if *allFlag || *listFlag || s.tier == core {
			jobs = append(jobs, job{stage: s, reason: s.tier.String()})
		}
	}
	return jobs, nil
}

func namedJobs(stages []stage, names []string) ([]job, error) {
	var jobs []job
	for _, arg := range names {
		name, subtest, _ := strings.Cut(arg, "/")
		i := slices.IndexFunc(stages, func(s stage) bool { return s.name == name })
		if i < 0 {
			return nil, fmt.Errorf("no stage is named %q; --list shows the stages", name)
		}
		if subtest != "" && stages[i].command != "" {
			return nil, fmt.Errorf("stage %q has no subtests", name)
		}
		jobs = append(jobs, job{stage: stages[i], reason: stages[i].tier.String(), subtest: subtest})
	}
	return jobs, nil
}

func printJobs(out io.Writer, jobs []job, withPaths bool) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	row := func(name string, seconds any, when, paths string) {
		if withPaths {
			when += "\t" + paths
		}
		fmt.Fprintf(w, "%s\t%v\t%s\n", name, seconds, when)
	}
	row("STAGE", "SECONDS", "IN CI", "COVERS")
	total := 0
	for _, j := range jobs {
		row(j.name, j.seconds, j.reason, j.covers)
		if j.reason != deferred {
			total += j.seconds
		}
	}
	fmt.Fprintf(w, "estimated time: %d min\n", (total+59)/60)
	return w.Flush()
}
