package cli

import (
	"fmt"
	"slices"
	"strings"

	"ferryman/agent/plan/judge"
	"ferryman/model"

	"github.com/spf13/cobra"
)

// Judge returns the verdict that the leader would give on r as of its report.
func Judge(report model.Report, r model.Request) judge.Verdict {
	return judge.Request(report.State, report.View, report.Time, r)
}

// Costs holds the flags with which an operator consents to the costs of a request.
type Costs struct {
	Yes      bool
	accepted costList
}

// AddFlags adds --accept, and --yes with the given description.
func (q *Costs) AddFlags(c *cobra.Command, yes string) {
	c.Flags().BoolVarP(&q.Yes, "yes", "y", false, yes)
	c.Flags().Var(&q.accepted, "accept", "accept these `costs`, which a refusal has named (separated by commas)")
}

// Prompt says how a request is confirmed, unless --yes is given.
type Prompt struct {
	// Question is asked on a terminal if the request has costs, or Always.
	Question string
	Always   bool
	// NeedsYes is the error without a terminal. If it is empty, the request is then sent unasked.
	NeedsYes string
}

// Scripted returns r as it is sent if nobody is asked: with the epoch of the report, and with the
// consents that its command implies or that --accept gives.
func (q Costs) Scripted(report model.Report, r model.Request) model.Request {
	if !r.Revoke { // a revocation is due in any epoch
		r.Epoch = report.State.Primary.Epoch
	}
	r.Consent = r.Consents().With(q.accepted...)
	return r
}

// Confirm shows the costs of r, has them confirmed, and returns the request to send. If it asks,
// the request consents only to what the operator has seen.
func (q Costs) Confirm(c *cobra.Command, report model.Report, r model.Request, p Prompt) (model.Request, error) {
	r = q.Scripted(report, r)
	verdict := Judge(report, r)
	if err := verdict.Err(); verdict.Refusal != nil || err != nil && !q.mayAsk(c) {
		return r, err
	}
	shown, err := q.ask(c, verdict.Costs, p)
	if q.mayAsk(c) {
		r.Consent = shown
	}
	return r, err
}

// ConfirmCosts is Confirm for a command that sends no request, and so implies no consent.
func (q Costs) ConfirmCosts(c *cobra.Command, costs []model.Cost, p Prompt) error {
	_, err := q.Consent(c, costs, p)
	return err
}

// Consent is like ConfirmCosts, and returns what the operator has seen or named.
func (q Costs) Consent(c *cobra.Command, costs []model.Cost, p Prompt) (model.Consent, error) {
	if err := judge.CheckConsent(model.ConsentTo(q.accepted...), costs); err != nil && !q.mayAsk(c) {
		return "", err
	}
	return q.ask(c, costs, p)
}

func (q Costs) mayAsk(c *cobra.Command) bool { return !q.Yes && IsTerminal(c.InOrStdin()) }

// ask shows the costs and puts the question. It returns what the operator has seen or named.
func (q Costs) ask(c *cobra.Command, costs []model.Cost, p Prompt) (model.Consent, error) {
	shown, asks := model.ConsentTo(q.accepted...), p.Always
	for _, cost := range costs {
		Say(c, "warning: %s", cost.Message)
		shown, asks = shown.With(cost.Kind), asks || !slices.Contains(q.accepted, cost.Kind)
	}
	switch {
	case !q.mayAsk(c) && !q.Yes && p.NeedsYes != "":
		return "", Usage("%s", p.NeedsYes)
	case q.mayAsk(c) && asks && !Agreed(c, p.Question):
		return "", ErrDeclined
	}
	return shown, nil
}

// costList is the value of --accept.
type costList []model.CostKind

func (l *costList) Type() string { return "costs" }

func (l *costList) String() string {
	if len(*l) == 0 {
		return ""
	}
	return string(model.ConsentTo(*l...))
}

func (l *costList) Set(names string) error {
	for name := range strings.SplitSeq(names, ",") {
		if !slices.Contains(model.CostKinds(), model.CostKind(name)) {
			return fmt.Errorf("there is no cost %q; the costs are %s", name, model.ConsentTo(model.CostKinds()...))
		}
		*l = append(*l, model.CostKind(name))
	}
	return nil
}
