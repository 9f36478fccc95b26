package changes

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"
	"ferryman/render"

	"github.com/spf13/cobra"
)

// watchedRollout is the rollout that --watch follows: that of a given generation, or the first one
// seen in progress.
type watchedRollout struct {
	generation uint64
	opened     time.Time
	began      time.Time // the time of the first report
	// invalid, if set, returns why the api-server cannot serve the generation, or nil.
	invalid func(generation uint64) error
	// expected describes the file named by --file. published, if set, describes the source's file.
	expected  fleet.Desired
	published func() fleet.Desired
	// settled is the time by which the report reflects a file published just before the watch
	// began. Until then, a rejection or a rollout with the watched generation may belong to an
	// earlier file, and is not taken as the result.
	settled time.Time
	awaited bool // the cluster has been seen with an older generation
	started bool // the generation's rollout has been seen
	// effect takes over once the rollout is complete.
	effect effectWatch
	// unapproved is set if the last report showed a major upgrade awaiting approval. undoing is set
	// once a report has shown the upgrade being undone.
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
	// Once an older generation has been seen, the watched number cannot be from an earlier file.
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
		return true, cli.Exitf(cli.ExitRefused, "generation %d was rejected: %s", w.generation, refused.Reason)
	case accepted > w.generation:
		return true, cli.Exitf(cli.ExitFailed,
			"desired state generation %d will not be rolled out: the newer generation %d is "+
				"already in effect",
			w.generation, accepted)
	case accepted < w.generation && w.invalid != nil && w.invalid(w.generation) != nil:
		return true, w.invalid(w.generation)
	case refused == nil:
	case r.View.Source.Generation == 0 && r.View.Source.Answered.After(w.began):
		// The source has answered since the watch began, but without a generation. The rejected
		// file is therefore current and unparsable.
		return true, cli.Exitf(cli.ExitRefused,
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
	if gaps := w.effect.pending; len(gaps) > 0 && !gaps[0].InRollout {
		return fmt.Sprintf("%s did not take effect (%s)", gaps[0].Key, gaps[0].Cause)
	}
	return "the rollout did not finish"
}

// done reports whether the watched rollout has finished, with an error unless it has completed and
// its keys are in effect.
func (w *watchedRollout) done(r model.Report) (bool, error) {
	if early, err := w.notStarted(r); early {
		return err != nil, err
	}
	if why := r.State.CancelledPromotion(); why != "" {
		return true, cli.Exit(cli.ExitFailed, errors.New(why))
	}
	if decides, err := w.watchMajor(r); decides {
		return err != nil, err
	}
	now := r.State.Rollout
	if w.generation > 0 && w.opened.IsZero() && now.Generation != w.generation {
		for _, old := range slices.Backward(r.State.Past) {
			if old.Generation == w.generation {
				return w.earlierResult(r, old)
			}
		}
	}
	if !w.opened.IsZero() && (now == nil || !now.Opened.Equal(w.opened)) {
		for _, old := range r.State.Past {
			if old.Opened.Equal(w.opened) {
				return w.earlierResult(r, old)
			}
		}
		return true, cli.Exitf(cli.ExitFailed, "the rollout was superseded; see `ferryman rollout history`")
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
		if err := rolloutResult(*now); err != nil {
			return true, err
		} else if r.State.Stale() {
			return w.effect.observeEarlier(r)
		}
		return w.effect.observe(r, everyGap)
	}
	w.opened = now.Opened
	for _, p := range model.Parts {
		part := now.Parts[p]
		if part.Status != model.PartHalted {
			continue
		}
		return true, cli.Exitf(cli.ExitFailed, "the rollout of generation %d is halted: %s: %s\n"+
			"once the cause is fixed, `ferryman rollout continue` retries; `ferryman rollout abort` rolls back",
			now.Generation, p, model.Brief(part.Reason))
	}
	_, err := w.effect.observe(r, isInRollout)
	return err != nil, err
}

// earlierResult is done for a watched rollout that another has followed.
func (w *watchedRollout) earlierResult(r model.Report, old model.Rollout) (bool, error) {
	if err := rolloutResult(old); err != nil {
		return true, err
	}
	return w.effect.observeEarlier(r)
}

// checkNotRejected returns an error if the newest desired state was rejected.
func checkNotRejected(r model.Report) error {
	refused := render.Refused(r.State)
	if refused == nil {
		return nil
	}
	return cli.Exitf(cli.ExitRefused,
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
	return cli.Exitf(cli.ExitFailed, "the rollout of generation %d is not complete: %s",
		r.Generation, strings.Join(bad, "; "))
}

// watchMajor reports whether a major upgrade, rather than the rollout's status, determines the
// watch's result. In that case the watch ends if err is set, and otherwise continues.
func (w *watchedRollout) watchMajor(r model.Report) (decides bool, err error) {
	s, m := r.State, r.State.Major
	if s.Rollout == nil || w.generation > 0 && s.Rollout.Generation != w.generation {
		return false, nil
	}
	// Require two unapproved reports in a row: the first may predate a recent approval.
	again := w.unapproved
	switch w.unapproved = render.AwaitsApproval(s) && !s.Stale(); {
	case w.unapproved && again:
		return true, errAwaitsApproval
	case m.In(model.MajorChecking, model.MajorUndoing):
		w.undoing = true
		return true, nil
	case w.undoing && m.In(model.MajorUndone):
		w.undoing, w.opened = false, s.Rollout.Opened // the undo has opened a rollout of its own
	case w.undoing:
		return true, checkUndone(m)
	}
	return false, nil
}

// describeFile returns the generation and digest of a desired state file, or its parse error.
func describeFile(raw []byte, name string) fleet.Desired {
	doc, err := source.Read(raw, name)
	if err != nil {
		return fleet.Desired{File: name, Error: err.Error()}
	}
	return fleet.Desired{File: name, Generation: doc.Generation, Digest: source.Digest(doc)}
}

// expectFile makes the watch wait for the content of a file, and for its generation.
func (w *watchedRollout) expectFile(c *cobra.Command, name string) error {
	raw, err := readDocument(c, name)
	if err != nil {
		return err
	}
	switch w.expected = describeFile(raw, name); {
	case w.expected.Error != "":
		return cli.InvalidInput(errors.New(w.expected.Error))
	case w.expected.Generation == 0:
		return cli.Usage("--file %s: the desired state has no generation, which identifies its rollout", name)
	case w.generation > 0 && w.generation != w.expected.Generation:
		return cli.Usage("--generation %d: %s has generation %d", w.generation, name, w.expected.Generation)
	}
	w.generation = w.expected.Generation
	return nil
}

// localFile describes this host's source.file, or returns the zero value if it has none. A file
// with an older generation is ignored, because the change was published on another node.
func (w *watchedRollout) localFile(k *cli.Console) fleet.Desired {
	cfg, err := cli.LoadConfig(k.ConfigFile)
	if err != nil || k.Tunnel != nil {
		return fleet.Desired{}
	}
	if info, err := os.Stat(cfg.Source.File); err != nil || !info.Mode().IsRegular() {
		return fleet.Desired{}
	}
	raw, err := os.ReadFile(cfg.Source.File)
	if d := describeFile(raw, cfg.Source.File); err == nil && (d.Error != "" || d.Generation >= w.generation) {
		return d
	}
	return fleet.Desired{}
}

// checkContent checks that the cluster has accepted the published file's content. Reaching the
// watched generation does not prove that, because a file may reuse a generation number. undecided
// means that a later report is needed.
func (w *watchedRollout) checkContent(r model.Report) (undecided bool, err error) {
	accepted, file := cmp.Or(r.State.Accepted, &model.Accepted{}), w.expected
	if file.Digest == "" && w.published != nil {
		file = w.published()
	}
	if file.Error == "" && file.Digest == "" && r.View.Source.Error == "" {
		for _, wait := range r.Decision.Waits {
			if wait.Code == "source" { // the source responds, but cannot use its file
				file.Error = wait.Reason
			}
		}
	}
	rejected := func(format string, args ...any) (bool, error) {
		return false, cli.Exitf(cli.ExitRefused, format, args...)
	}
	switch refused := render.Refused(r.State); {
	case file.Pending != "":
		return true, nil
	case file.Error != "":
		return rejected("an earlier desired state had generation %d, but the published file is invalid: %s",
			w.generation, file.Error)
	case file.Digest == accepted.Digest && file.Digest != "", file.Generation > w.generation:
		return false, nil
	case w.expected.Digest != "" && accepted.Document.Generation > w.generation:
		return false, cli.Exitf(cli.ExitFailed, "%s is not in effect: the cluster has accepted the "+
			"newer generation %d", file.File, accepted.Document.Generation)
	case file.Digest != "" && file.Generation == w.generation && accepted.Document.Generation > w.generation:
		return false, nil // a later generation was published elsewhere, so the content cannot be compared
	case file.Digest != "" && !accepted.Implicit:
		return rejected("generation %d was rejected: the content of %s differs from the accepted generation %d; "+
			"increase its generation", w.generation, file.File, accepted.Document.Generation)
	case refused != nil && r.View.Source.Generation <= w.generation:
		// Without the file, rely on the leader's rejection. An unparsable file has no generation.
		return rejected("generation %d was rejected: %s", w.generation, refused.Reason)
	}
	// The cluster has numbered its earlier desired states itself, so the file's generation is not a
	// reused one. Wait until the cluster accepts the file.
	return file.Generation > 0, nil
}
