package main

import (
	"cmp"
	"errors"
	"os"

	"github.com/spf13/cobra"

	"ferryman/agent/source"
	"ferryman/internal/fleet"
	"ferryman/internal/text/render"
	"ferryman/model"
)

// describeFile returns what the content of a desired-state file is, or why it is invalid.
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
		return invalidInput(errors.New(w.expected.Error))
	case w.expected.Generation == 0:
		return usage("--file %s: the desired state has no generation, which identifies its rollout", name)
	case w.generation > 0 && w.generation != w.expected.Generation:
		return usage("--generation %d: %s has generation %d", w.generation, name, w.expected.Generation)
	}
	w.generation = w.expected.Generation
	return nil
}

// localFile describes this host's source.file, or returns the zero value if it has none. A file
// with an older generation says nothing, because the change was published on another node.
func (w *watchedRollout) localFile(configPath string) fleet.Desired {
	cfg, err := loadConfig(configPath)
	if err != nil {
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

// checkContent compares the accepted desired state, which has the watched generation or a later
// one, with the published file. The number alone proves nothing, because a file may reuse it. It
// reports whether the answer has to wait.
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
		return false, exitf(exitRefused, format, args...)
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
		return false, exitf(exitFailed, "%s is not in effect: the cluster has accepted the "+
			"newer generation %d", file.File, accepted.Document.Generation)
	case file.Digest != "" && file.Generation == w.generation && accepted.Document.Generation > w.generation:
		return false, nil // a later generation was published elsewhere, so the content cannot be compared
	case file.Digest != "" && !accepted.Implicit:
		return rejected("generation %d was rejected: the content of %s differs from the accepted generation %d; "+
			"increase its generation", w.generation, file.File, accepted.Document.Generation)
	case refused != nil && r.View.Source.Generation <= w.generation:
		// Without the file, the leader's verdict must do. An unparsable one has no generation.
		return rejected("generation %d was rejected: %s", w.generation, refused.Reason)
	}
	// The cluster has numbered its desired states itself so far, and has yet to accept this one.
	return file.Generation > 0, nil
}
