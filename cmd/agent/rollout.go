package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ferryman/internal/fleet"
	"ferryman/internal/text/render"
	"ferryman/model"
)

func rolloutCommand() *cobra.Command {
	return commandGroup("rollout", "Monitor and control rollouts",
		rolloutStatusCommand(),
		requestCommand{kind: model.RequestPause, use: "pause",
			short: "Pause the rollout before the next node; repairs continue", lasts: true,
			said: "the rollout is paused; run `ferryman rollout resume` to continue"}.command(),
		requestCommand{kind: model.RequestResume, deferrable: true, use: "resume", short: "Resume a paused rollout",
			said: "the rollout is resumed"}.command(),
		requestCommand{kind: model.RequestContinue, deferrable: true, use: "continue",
			short: "Continue a waiting rollout: skip the canary's observation time, give confirmation, " +
				"approve a major upgrade, or retry after a halt",
			said: "the rollout continues; see `ferryman rollout status --watch`"}.command(),
		requestCommand{kind: model.RequestAbort, deferrable: true, use: "abort",
			short: "Abort the rollout and roll back to the last fully deployed version",
			said:  "the rollout is being rolled back; see `ferryman rollout status --watch`"}.command(),
		undoCommand(),
		releaseReserveCommand(),
		historyCommand(),
		requestCommand{kind: model.RequestLift, use: "lift RELEASE",
			short: "Take a release, such as redis/7.0.15, out of quarantine", args: cobra.ExactArgs(1),
			about: func(r *model.Request, args []string) { r.Release = args[0] },
			said:  "the release is no longer quarantined"}.command(),
	)
}

func rolloutStatusCommand() *cobra.Command {
	var v viewer
	var w watchedRollout
	var file string
	c := &cobra.Command{Use: "status", Short: "Show the progress of the rollout", Args: cobra.NoArgs,
		Long: `Show the progress of the rollout, its current step, and what it is waiting for.

With --watch, the command exits with 0 when the rollout completes, and with 1 if it
is rolled back, superseded or halted. For a database with roles, it also waits
until services have been added or removed, and for backups.bootstrap. It exits with
5 once a major upgrade is rehearsed and needs approval.

Just after you publish a desired state, the latest rollout is still the previous
one. Use --generation or --file to wait for the new rollout and its result. The
command exits with 4 if the desired state is rejected, or if the published file
is invalid or has other content than the cluster accepted under that generation.
With --api-server, this needs no access to the nodes; the command then exits with
3 if the cluster stops reporting.`,
		RunE: func(c *cobra.Command, _ []string) error {
			if c.Flags().Changed("generation") && w.generation == 0 {
				return usage("--generation: must be at least 1")
			}
			if c.Flags().Changed("file") {
				if err := w.expectFile(c, file); err != nil {
					return err
				}
			}
			v.watch = v.watch || w.generation > 0
			p := page{table: render.Rollout, data: rolloutData, done: w.done, unfinished: w.unfinished}
			if !c.Flags().Changed("timeout") || v.timeout > 2*settleTime {
				w.settled = time.Now().Add(settleTime)
			}
			w.published = func() fleet.Desired { return w.localFile(v.config) }
			if v.outside.requested(c) {
				w.published = v.outside.publishedFile
				w.began, w.invalid = time.Now(), v.outside.invalidFile // the first report may be older
				p.hopeless = func() error { return w.invalid(w.generation) }
			}
			return v.show(c, p)
		}}
	v.flags(c, true)
	v.outside.flags(c)
	c.Flags().Uint64Var(&w.generation, "generation", 0, "watch the rollout of this desired state "+
		"generation, waiting for it to begin")
	c.Flags().StringVarP(&file, "file", "f", "", "like --generation, for the generation and the content of "+
		"this desired state (- is the standard input)")
	return c
}

func historyCommand() *cobra.Command {
	var v viewer
	c := &cobra.Command{Use: "history", Short: "List finished rollouts, newest first", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return v.show(c, page{table: render.History, data: func(r model.Report) any {
				return append([]model.Rollout{}, render.Ended(r.State)...)
			}})
		}}
	v.flags(c, false)
	return c
}

// rolloutData returns the output of `rollout status -o json`.
func rolloutData(r model.Report) any {
	return struct {
		Rollout     *model.Rollout              `json:"rollout"`
		Stale       bool                        `json:"stale,omitempty"` // a new rollout is imminent
		Paused      *model.Hold                 `json:"paused,omitempty"`
		Frozen      *model.Hold                 `json:"frozen,omitempty"`
		Quarantined map[string]model.Quarantine `json:"quarantined,omitempty"`
		Steps       []model.Step                `json:"steps"`
		Waits       []model.Wait                `json:"waits"`
		Major       *model.MajorUpgrade         `json:"major,omitempty"`
		WayBack     *model.WayBack              `json:"wayBack,omitempty"`
	}{r.State.Rollout, r.State.Stale(), r.State.Paused, r.State.Frozen, r.State.Quarantined,
		slices.DeleteFunc(append([]model.Step{}, r.State.Ledger...), func(s model.Step) bool { return !s.Open() }),
		append([]model.Wait{}, r.Decision.Waits...), r.State.Major, r.WayBack()}
}

// watchedRollout is the rollout that --watch follows: that of a given generation, or the first one
// seen in progress.
type watchedRollout struct {
	generation uint64
	opened     time.Time
	began      time.Time // the time of the first report
	// invalid, if set, returns why the api-server cannot serve the generation, or nil.
	invalid func(generation uint64) error
	// expected is the file that --file names. published, if set, describes the source's file.
	expected  fleet.Desired
	published func() fleet.Desired
	// settled is when a file that was published just before the watch has reached the report. Until
	// then, a rejection is not taken as the result, nor is an earlier rollout with the same
	// generation.
	settled time.Time
	awaited bool // the cluster has been seen with an older generation
	started bool // the generation's rollout has been seen
	// restoring is set from when backups.bootstrap is seen to be pending until clients can write.
	restoring bool
	// unapproved is set if the last report had a major upgrade that needs approval, and undoing
	// once one has been seen being undone.
	unapproved, undoing bool
}

// settleTime allows for the api-server's scan of its files, the leader's fetch and its report.
const settleTime = 3 * time.Second

// notStarted reports whether the generation's rollout has not started, with an error if it never
// will.
func (w *watchedRollout) notStarted(r model.Report) (bool, error) {
	s := r.State
	begun := func(one model.Rollout) bool { return one.Generation == w.generation }
	accepted := uint64(0)
	if s.Accepted != nil {
		accepted = s.Accepted.Document.Generation
	}
	if w.began.IsZero() {
		w.began = r.Time
	}
	// A generation that is accepted during the watch cannot be an earlier one with the same number.
	w.awaited = w.awaited || accepted < w.generation
	switch refused := render.Refused(s); {
	case w.generation == 0 || w.started:
		return false, nil
	case time.Now().Before(w.settled) && (refused != nil || accepted >= w.generation && !w.awaited):
		return true, nil
	case s.Rollout != nil && begun(*s.Rollout) || slices.ContainsFunc(s.Past, begun):
		if undecided, err := w.checkContent(r); undecided || err != nil {
			return true, err
		}
		w.started = true
		return false, nil
	case refused != nil && r.View.Source.Generation == w.generation:
		return true, exitf(exitRefused, "generation %d was rejected: %s", w.generation, refused.Reason)
	case accepted > w.generation:
		return true, exitf(exitFailed,
			"desired state generation %d will not be rolled out: the newer generation %d is "+
				"already in effect",
			w.generation, accepted)
	case accepted < w.generation && w.invalid != nil && w.invalid(w.generation) != nil:
		return true, w.invalid(w.generation)
	case refused == nil:
	case r.View.Source.Generation == 0 && r.View.Source.Answered.After(w.began):
		// An unparsable document has no generation, and the source has been polled since the watch
		// began.
		return true, exitf(exitRefused,
			"desired state generation %d was not found, and the newest desired state was rejected: %s",
			w.generation, refused.Reason)
	}
	return true, nil
}

// unfinished says what had not happened when the watch timed out.
func (w *watchedRollout) unfinished() string {
	if w.generation > 0 && !w.started {
		return fmt.Sprintf("the rollout of generation %d did not start", w.generation)
	}
	return "the rollout did not finish"
}

// done reports whether the watched rollout has finished, with an error unless it completed.
func (w *watchedRollout) done(r model.Report) (bool, error) {
	if early, err := w.notStarted(r); early {
		return err != nil, err
	}
	if why := r.State.CancelledPromotion(); why != "" {
		return true, exitWith(exitFailed, errors.New(why))
	}
	if decides, err := w.watchMajor(r); decides {
		return err != nil, err
	}
	now := r.State.Rollout
	if w.generation > 0 && w.opened.IsZero() && now.Generation != w.generation {
		for _, old := range slices.Backward(r.State.Past) {
			if old.Generation == w.generation {
				return true, rolloutResult(old)
			}
		}
	}
	if !w.opened.IsZero() && (now == nil || !now.Opened.Equal(w.opened)) {
		for _, old := range r.State.Past {
			if old.Opened.Equal(w.opened) {
				return true, rolloutResult(old)
			}
		}
		return true, exitf(exitFailed, "the rollout was superseded; see `ferryman rollout history`")
	}
	switch {
	case now == nil:
		return false, nil
	case !now.Open():
		if before := w.generation == 0 && w.opened.IsZero(); before && r.State.Stale() {
			return false, nil // the next one is about to begin
		} else if err := checkNotRejected(r); before && err != nil {
			return true, err
		}
		err := rolloutResult(*now)
		w.restoring = r.State.AwaitsBootstrap() || w.restoring && r.AssessWrites().Status == model.WritesUnavailable
		return err != nil || !isScaling(r.State) && !w.restoring, err
	}
	w.opened = now.Opened
	for _, p := range model.Parts {
		part := now.Parts[p]
		if part.Status != model.PartHalted {
			continue
		}
		return true, exitf(exitFailed, "the rollout of generation %d is halted: %s: %s\n"+
			"once the cause is fixed, `ferryman rollout continue` retries; `ferryman rollout abort` rolls back",
			now.Generation, p, model.Brief(part.Reason))
	}
	return false, nil
}

// isScaling reports whether services of a database with roles have yet to be added or removed.
func isScaling(s model.State) bool {
	if s.Topology == nil || s.Accepted == nil {
		return false
	}
	return slices.ContainsFunc(s.Topology.Roles, func(role model.RoleTraits) bool {
		return len(s.Topology.OfRole(role.Name)) != s.Accepted.Document.Database.Roles[role.Name].Count
	}) || slices.ContainsFunc(s.Topology.Services, func(p model.Placement) bool { return p.Stage != model.StageActive })
}

// checkNotRejected returns an error if the newest desired state was rejected.
func checkNotRejected(r model.Report) error {
	refused := render.Refused(r.State)
	if refused == nil {
		return nil
	}
	return exitf(exitRefused,
		"the newest desired state was rejected, and nothing was changed: %s", refused.Reason)
}

// rolloutResult returns an error unless all parts of a finished rollout are complete.
func rolloutResult(r model.Rollout) error {
	var bad []string
	for _, p := range model.Parts {
		part := r.Parts[p]
		if part.Status == model.PartComplete || part.Status == "" {
			continue
		}
		text := fmt.Sprintf("%s %s", p, render.PartStatus(part.Status))
		if part.Reason != "" {
			text += ": " + model.Brief(part.Reason)
		}
		bad = append(bad, text)
	}
	if len(bad) == 0 {
		return nil
	}
	return exitf(exitFailed, "the rollout of generation %d is not complete: %s",
		r.Generation, strings.Join(bad, "; "))
}
