package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// A report sums up a run.
type report struct {
	results  []*result
	deferred []job  // those that did not run
	expected []test // each must have run, or belong to a deferred job
}

// print writes the summary, and returns an error if a test failed or is run by no stage.
func (r report) print(out io.Writer) error {
	var all outcomes
	var failures []string
	ran := map[string]bool{}
	for _, res := range r.results {
		fmt.Fprintln(out, res)
		all = append(all, res.outcomes...)
		for _, o := range res.outcomes {
			ran[o.id] = ran[o.id] || o.status != skipped
			if o.status == deferred {
				fmt.Fprintf(out, "deferred case: %s (%s)\n", o.id, o.detail)
			}
		}
		failures = append(failures, res.failures()...)
	}
	neverRun := slices.DeleteFunc(slices.Clone(all), func(o outcome) bool { return ran[o.id] })

	for _, j := range r.deferred {
		why := j.tier.String()
		if j.given != "" {
			why = j.given + " is not set"
		}
		fmt.Fprintf(out, "deferred job: %s (%s)\n", j.name, why)
	}
	postponed := 0
	for _, t := range r.expected {
		id := t.pkg + " " + t.name
		skip := slices.IndexFunc(neverRun, func(o outcome) bool { return strings.HasPrefix(o.id+"/", id+"/") })
		if ran[id] && skip < 0 {
			continue
		}
		tooSlow := skip >= 0 && neverRun[skip].detail == needsSlow
		later := slices.IndexFunc(r.deferred, func(j job) bool {
			return j.includes(t) && (!j.maySkip || tooSlow && strings.Contains(j.env, slow))
		})
		switch {
		case later >= 0:
			postponed++
			fmt.Fprintf(out, "deferred test: %s (%s)\n", id, r.deferred[later].name)
		case skip >= 0:
			failures = append(failures, neverRun[skip].id+" was skipped everywhere: "+neverRun[skip].detail)
		case all.count(failed) == 0: // a stage that broke explains why its tests are missing
			failures = append(failures, id+" ran in no stage; add it to scripts/stages/table.go")
		}
	}
	for _, f := range failures {
		fmt.Fprintln(out, "failed:", f)
	}
	fmt.Fprintf(out, "all stages: %s, %d deferred\n", all, postponed)
	if len(failures) > 0 {
		return errors.New("FAILED")
	}
	return nil
}
