package main

import (
	"fmt"
	"io"
	"maps"
	"strings"

	"ferryman"
	"ferryman/agent/plan"
	"ferryman/agent/source"
	"ferryman/agent/state"
	"ferryman/cmd/agent/internal/edit"
	"ferryman/internal/render"
)

// preview is what publishing a desired state would do.
type preview struct {
	Changes  []edit.Change `json:"changes"`
	Effects  []string      `json:"effects,omitempty"`
	Warnings []string      `json:"warnings,omitempty"`
	// Decision holds the first steps. Later ones depend on their outcomes.
	Decision ferryman.Decision `json:"decision"`
}

// newPreview applies doc to a copy of the cluster's state and runs the planner on the result. It
// returns the error with which the cluster would refuse doc. Signatures are not verified.
func newPreview(r ferryman.Report, doc ferryman.Document, envelope []byte) (preview, error) {
	before := r.State
	next := ferryman.Accepted{Document: doc, Digest: source.Digest(doc), Envelope: envelope}
	var old ferryman.Accepted
	if before.Accepted != nil {
		old = *before.Accepted
	}
	var err error
	if old.Digest != next.Digest || state.ChangesBakeOnly(before, next) {
		if r.State, _, err = state.Apply(before, state.Command{At: r.Time, Accept: &next}); err != nil {
			return preview{}, err
		}
	}
	p := preview{Effects: effects(before, r.State), Warnings: render.SettingsWarnings(r)}
	p.Warnings = append(p.Warnings, render.DowngradeWarnings(r.State)...)
	if len(old.Envelope) > 0 && len(envelope) == 0 {
		p.Warnings = append(p.Warnings, "this cluster requires signatures; see `ferryman desired sign`")
	}
	p.Decision = firstDecision(r)
	p.Changes, err = edit.Diff(old.Document, r.State.Accepted.Document)
	return p, err
}

// firstDecision runs the planner past bookkeeping transitions, until it has steps or only waits.
func firstDecision(r ferryman.Report) (d ferryman.Decision) {
	const maxRounds = 8
	for range maxRounds {
		next := plan.Next(r.State, r.View, r.Time)
		d.Steps, d.Waits, d.Moves = next.Steps, next.Waits, append(d.Moves, next.Moves...)
		after, _, err := state.Apply(r.State, state.Command{At: r.Time, Moves: next.Moves})
		if err != nil || len(next.Moves) == 0 || len(next.Steps) > 0 {
			break
		}
		r.State = after
	}
	return d
}

// effects describes the disruption that going from before to after involves.
func effects(before, after ferryman.State) (lines []string) {
	add := func(happens bool, format string, args ...any) {
		if happens {
			lines = append(lines, fmt.Sprintf(format, args...))
		}
	}
	add(!before.Desired(ferryman.PartAgents).Target.Equal(after.Desired(ferryman.PartAgents).Target),
		"the agents will be restarted in turn; the databases keep running")
	from, to := before.Desired(ferryman.PartDatabase).Target, after.Desired(ferryman.PartDatabase).Target
	restart := from.Version != to.Version || from.RestartGeneration != to.RestartGeneration
	if after.Topology != nil {
		lines = append(lines, roleEffects(before, after)...)
	} else {
		add(from.Version != to.Version, "version %s will be installed on every node", to.Version)
		add(restart, "every database will be restarted in turn, the primary last")
		add(!restart && !maps.Equal(from.Parameters, to.Parameters),
			"parameters will be applied node by node, with a restart if the database requires one")
	}
	if before.Accepted != nil {
		was, will := before.Accepted.Document.Nodes, after.Accepted.Document.Nodes
		add(will > was, "the cluster will grow from %d to %d nodes", was, will)
		add(will < was, "the cluster will shrink from %d to %d nodes", was, will)
	}
	add(before.FailoverMode() != after.FailoverMode(), "failover will be %s", after.FailoverMode())
	return lines
}

// print writes the changes, effects and warnings.
func (p preview) print(w io.Writer) error {
	var out strings.Builder
	if len(p.Changes) == 0 {
		fmt.Fprintln(&out, "no differences from the active desired state")
	}
	for _, change := range p.Changes {
		fmt.Fprintln(&out, change)
	}
	for _, effect := range p.Effects {
		fmt.Fprintln(&out, "effect:", effect)
	}
	for _, warning := range p.Warnings {
		fmt.Fprintln(&out, "warning:", warning)
	}
	_, err := fmt.Fprintln(w, out.String())
	return err
}
