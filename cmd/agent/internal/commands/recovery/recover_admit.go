package recovery

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/state/recovery"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/render"
)

// lookEvery is the pause between two examinations while the absent hosts must stay silent.
const lookEvery = 3 * time.Second

// findings are the result of one examination, on a node or from outside.
type findings struct {
	recovery.Evidence
	// last is the cluster's last report, or the zero value.
	last model.Report
	// problems say where no sign of life could be looked for.
	problems []string
}

func (f findings) missed() recovery.Missed { return f.Proposal.FindMissed(f.last) }

// admission takes a recovery from the findings that the operator was shown to the decision.
type admission struct {
	cmd     *cobra.Command
	costs   cli.Costs
	shown   findings
	examine func() (findings, error)
}

// decide returns the latest findings, and reports whether the recovery is to run.
func (a admission) decide(question string) (f findings, admitted bool, err error) {
	f, verdict, err := a.awaitSilence(a.shown)
	if err != nil {
		return f, false, err
	}
	for _, text := range slices.Concat(f.problems, f.missed().Describe()) {
		cli.Say(a.cmd, "warning: %s", render.PrintableLine(text))
	}
	if f.last.State.Cluster != f.Proposal.State.Cluster {
		cli.Say(a.cmd, "warning: no api-server has a report of this cluster, so repeat any recent revocations and rotations yourself")
	}
	if !a.costs.Yes && !cli.IsTerminal(a.cmd.InOrStdin()) {
		var consent model.Consent
		for _, cost := range verdict.Costs {
			cli.Say(a.cmd, "warning: %s", cost.Message)
			consent = consent.With(cost.Kind)
		}
		cli.Say(a.cmd, "nothing was changed; to recover, add `--yes --accept %s`", consent)
		return f, false, nil
	}
	err = a.costs.ConfirmCosts(a.cmd, verdict.Costs, cli.Prompt{Always: true, Question: question})
	if err == nil && !a.costs.Yes { // the operator may have taken long
		if f, err = a.examine(); err == nil {
			f, _, err = a.awaitSilence(f)
		}
	}
	return f, err == nil, err
}

// awaitSilence repeats the examination f until the absent hosts have been silent for long enough.
// They must be those that the operator was shown.
func (a admission) awaitSilence(f findings) (_ findings, verdict recovery.Verdict, err error) {
	for first := true; err == nil; first = false {
		for i, sign := range f.Signs { // the names are from the api-server or the repository
			f.Signs[i].Node = render.PrintableLine(sign.Node)
		}
		switch verdict = recovery.Judge(f.Evidence); {
		case verdict.Refusal != nil:
			return f, verdict, verdict.Refusal
		case !slices.Equal(f.Proposal.Removed(), a.shown.Proposal.Removed()):
			return f, verdict, fmt.Errorf("%w: the set of surviving hosts has changed; repeat the command", model.ErrRefused)
		case verdict.Stands():
			return f, verdict, nil
		case first:
			cli.Say(a.cmd, "waiting %s for a report or a heartbeat of %s", verdict.Wait.Round(time.Second),
				strings.Join(f.Proposal.Removed(), ", "))
		}
		if !wait.Sleep(a.cmd.Context(), min(verdict.Wait, lookEvery)) {
			return f, verdict, a.cmd.Context().Err()
		}
		f, err = a.examine()
	}
	return f, verdict, err
}
