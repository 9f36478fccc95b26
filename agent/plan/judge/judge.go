// Package judge decides whether a request is admitted, and what it costs. The Raft leader asks it
// before it commits any request. Commands ask it too, with the leader's report, to show the costs.
package judge

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state"
	"ferryman/model"
	"ferryman/upgrade"
)

// Verdict is the judgement of a request.
type Verdict struct {
	// Refusal is why the request is refused, whatever it consents to.
	Refusal error
	// Patience is set if observations that are due may lift the refusal. It says for how long after
	// the request was made it is worth judging it again.
	Patience time.Duration
	// Costs are all the harms that the request would do, accepted or not.
	Costs []model.Cost

	request model.Request
}

// Err returns nil if the request is admitted: it is not refused, and consents to all its costs.
func (v Verdict) Err() error {
	if v.Refusal != nil {
		return v.Refusal
	}
	if messages, _ := unaccepted(v.request.Consents(), v.Costs); messages != "" && v.request.IsHandBack() {
		return refusal("%s; to go on anyway, pass --force", messages)
	}
	return CheckConsent(v.request.Consents(), v.Costs)
}

func (v Verdict) has(kind model.CostKind) bool {
	return slices.ContainsFunc(v.Costs, func(c model.Cost) bool { return c.Kind == kind })
}

// CheckConsent returns a refusal that names the costs that consent does not cover, or nil.
func CheckConsent(consent model.Consent, costs []model.Cost) error {
	if messages, kinds := unaccepted(consent, costs); len(kinds) > 0 {
		return refusal("%s; to go on anyway, pass --accept %s", messages, model.ConsentTo(kinds...))
	}
	return nil
}

// unaccepted returns the messages and the kinds of the costs that consent does not cover.
func unaccepted(consent model.Consent, costs []model.Cost) (text string, kinds []model.CostKind) {
	var messages []string
	for _, cost := range costs {
		if !consent.Covers(cost.Kind) {
			messages, kinds = append(messages, cost.Message), append(kinds, cost.Kind)
		}
	}
	return strings.Join(messages, "; "), kinds
}

// Request judges r. It is a pure function.
func Request(s model.State, v model.View, now time.Time, r model.Request) Verdict {
	t := &trial{request: r, report: model.Report{State: s, View: v, Time: now}}
	after, err := apply(t.report, r)
	switch check := checks[r.Kind]; {
	case r.Kind == model.RequestFailover:
		t.c = facts.New(s, v, now)
		t.Refusal = checkFailover(t, err)
	case err != nil || check == nil:
		t.Refusal = err
	default:
		t.c, t.after = facts.New(s, v, now), after
		if t.Refusal = check(t); t.Refusal != nil && slices.ContainsFunc(t.c.Nodes, t.c.IsReportLate) {
			t.Patience = facts.ReportGrace
		}
	}
	return t.Verdict
}

// checks has the checks of the requests for which state.Apply is not enough. Each adds the costs to
// the trial, and returns the refusal.
var checks = map[model.RequestKind]func(*trial) error{
	model.RequestSwitchover:         checkSwitchover,
	model.RequestScheduleSwitchover: checkScheduledSwitchover,
	model.RequestRestart:            checkRollingRestart,
	model.RequestRestartNode:        checkNodeRequest,
	model.RequestReinit:             checkNodeRequest,
	model.RequestLeave:              checkLeave,
	model.RequestReleaseHost:        addDestroyedHost,
	model.RequestUnmanage:           checkPause,
	model.RequestFreeze:             checkFreeze,
	model.RequestUnfreeze:           checkUnfreeze,
	model.RequestAdopt:              checkAdoption,
	model.RequestRestore:            checkRestore,
	model.RequestManage:             checkResume,
}

// trial is the judgement of one request in progress.
type trial struct {
	Verdict
	report model.Report
	c      *facts.Cluster // the facts of report
	after  model.Report   // report with the request applied
}

func (t *trial) cost(kind model.CostKind, format string, args ...any) {
	t.Costs = append(t.Costs, model.Cost{Kind: kind, Message: fmt.Sprintf(format, args...)})
}

// addHarms adds the costs that the planner's check finds in a, and returns a harm that no operator
// can accept as a refusal.
func (t *trial) addHarms(c *facts.Cluster, a disruption.Action) error {
	for _, harm := range disruption.Preview(c, a).Harms {
		switch {
		case harm.Cost == "":
			return refusal("%s", harm.Reason)
		case harm.Cost == model.CostUnreplicatedData: // addDifferences has the details
		default:
			t.cost(harm.Cost, "%s", harm.Reason)
		}
	}
	return nil
}

// member returns the member that the request names, or the zero value.
func (t *trial) member() model.Member {
	m, _ := t.c.State.Member(t.request.Node)
	return m
}

// apply returns the report with r applied. r gets every consent, so that the planner objects only
// to what no operator can accept.
func apply(report model.Report, r model.Request) (_ model.Report, err error) {
	r.Consent = model.ConsentTo(model.CostKinds()...)
	r.By = cmp.Or(r.By, "an operator") // a command leaves that to its agent
	report.State, _, err = state.Apply(report.State, state.Command{At: report.Time, Request: &r})
	return report, err
}

func checkRestore(t *trial) error {
	preview, err := plan.PreviewRestore(t.after)
	if err != nil {
		return err
	}
	if rows := facts.UnloggedRows(t.c.PrimaryService()); rows != "" && preview.Rewinds && !facts.Fits(t.c.PrimaryService(), preview.Copy.Size) {
		t.cost(model.CostUnreplicatedData, "%s has no room to preserve its data, so %s will be lost", t.c.PrimaryName(), rows)
	}
	n, _ := t.c.Node(preview.Node)
	switch {
	case preview.Copy.Method != model.CopyInPlace:
	case !facts.PrimaryHealthy(t.c):
		t.cost(model.CostLostWrites, "no node has room for a second copy, so the restore overwrites the data on %s, "+
			"which may have writes that neither the failed primary nor the repository has", n.Name())
	default:
		// The preview has refused the harms that nobody can accept.
		_ = t.addHarms(t.c, disruption.Action{Kind: disruption.Stop, Node: n.ID(), Slot: t.c.State.Primary.Slot, Purpose: disruption.Request})
		t.addOnlyConfirmer(n)
	}
	return nil
}

// addOnlyConfirmer adds the cost of overwriting the replica n while no other has every commit.
func (t *trial) addOnlyConfirmer(n upgrade.Node) {
	if t.c.IsOnlyConfirmer(n) {
		t.cost(model.CostBlockedCommits, "commits will wait until %s has its data again", n.Name())
		t.cost(model.CostLostWrites, "%s has no room for a second copy, so its data are overwritten; no other replica "+
			"has all commits, so some can be lost if the primary fails meanwhile", n.Name())
	}
}

func refusal(format string, args ...any) error {
	return fmt.Errorf("%w: %s", model.ErrRefused, fmt.Sprintf(format, args...))
}
