package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"ferryman/agent/plan"
	"ferryman/agent/rpc"
	"ferryman/agent/state"
	"ferryman/cmd/agent/internal/preview"
	"ferryman/internal/text/render"
	"ferryman/model"
	"ferryman/upgrade"
)

func switchoverCommand() *cobra.Command {
	var k console
	var yes, cancel, dry bool
	var at string
	c := &cobra.Command{
		Use:   "switchover [NODE]",
		Short: "Make NODE, or the best candidate, the primary",
		Long: `Make NODE, or the best candidate, the primary without losing a write.

The command exits with 0 once the new primary can commit, and with 1 if it cannot or if the
switchover was aborted. After an aborted switchover the old primary accepts writes again.

With --at, the switchover is scheduled and the command returns at once. It is skipped if the
primary has changed by then, or if it cannot begin within five minutes of that time.`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			switch timed := c.Flags().Changed("at"); {
			case cancel && (timed || len(args) > 0):
				return usage("--cancel takes neither a node nor --at")
			case dry && (timed || cancel):
				return usage("--dry-run cannot be combined with --at or --cancel")
			case cancel:
				return k.request(c, model.Request{Kind: model.RequestCancelSwitchover}, "the scheduled switchover is cancelled")
			case timed && at != "now":
				return scheduleSwitchover(c, &k, args, at, yes)
			}
			return switchOver(c, &k, args, yes, dry)
		},
	}
	k.flags(c)
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation after a warning")
	c.Flags().StringVar(&at, "at", "",
		`schedule it for a time such as "2030-01-31 02:00", "tomorrow 02:00 UTC" or "+45m"`)
	c.Flags().BoolVar(&cancel, "cancel", false, "withdraw the scheduled switchover")
	c.Flags().BoolVar(&dry, "dry-run", false, "check the candidate and show what would be lost, without changing anything")
	return c
}

func switchOver(c *cobra.Command, k *console, args []string, yes, dry bool) error {
	return k.withReport(c, func(_ context.Context, client *rpc.ControlClient, before model.Report) error {
		var to string
		err := k.within(c, func(ctx context.Context) (err error) {
			to, err = checkedCandidate(ctx, client, before, args)
			return err
		})
		if err != nil {
			return err
		}
		if dry {
			return k.within(c, func(ctx context.Context) error {
				return previewSwitchover(ctx, c.OutOrStdout(), client, before, to)
			})
		}
		if err := confirmSwitchover(c, immediateWarnings(before, to), yes); err != nil {
			return err
		}
		request := model.Request{Kind: model.RequestSwitchover, Node: to}
		if err := k.submit(c, client, request); err != nil {
			return err
		}
		say(c, "switching over from %s to %s", primaryOf(before), to)
		return awaitSwitchover(c, k, client, before, to)
	})
}

// checkedCandidate is switchoverCandidate for an immediate switchover. It passes over nodes that
// fail their preflight check, unless all do, and refuses a switchover that could only time out.
func checkedCandidate(ctx context.Context, agent rpc.Preflighter, r model.Report, named []string) (string, error) {
	best, err := switchoverCandidate(r, named)
	others := r
	others.State.Members = maps.Clone(r.State.Members)
	for to, none := best, err; none == nil; to, none = switchoverCandidate(others, nil) {
		first, refusal := rehearseSwitchover(r, to)
		if i := slices.IndexFunc(first.Waits, isSwitchoverBlocker); i >= 0 && refusal == nil {
			return "", fmt.Errorf("%w: %s", model.ErrRefused, first.Waits[i].Reason)
		}
		if len(named) > 0 || refusal == nil && len(checkCandidate(ctx, agent, first).Blockers) == 0 {
			return to, nil
		}
		m, _ := r.State.Member(to)
		delete(others.State.Members, m.ID)
	}
	return best, err
}

// isSwitchoverBlocker reports whether a switchover would wait for an operator to repair a node.
func isSwitchoverBlocker(w model.Wait) bool {
	return w.Rule == model.RulePrimary && w.Code == "blocked"
}

// previewSwitchover prints what a switchover would do, or returns why it would be refused.
func previewSwitchover(ctx context.Context, w io.Writer, agent rpc.Preflighter, r model.Report, to string) error {
	first, err := rehearseSwitchover(r, to)
	if err != nil {
		return err
	}
	v := checkCandidate(ctx, agent, first)
	if len(v.Blockers) > 0 {
		return fmt.Errorf("%w: the switchover would be aborted: %s cannot serve as the primary: %s",
			model.ErrRefused, to, strings.Join(v.Blockers, "; "))
	}
	text := fmt.Sprintf("%s would replace %s as the primary\n", to, primaryOf(r))
	if v.Unchecked != "" {
		text += "not checked: " + preview.NotMade(to, v.Unchecked) + "\n"
	}
	for _, warning := range immediateWarnings(r, to) {
		text += "warning: " + warning + "\n"
	}
	_, err = io.WriteString(w, text)
	return err
}

// checkCandidate runs the preflight step in a switchover's first decision. A switchover that begins
// with its fence has no such step.
func checkCandidate(ctx context.Context, agent rpc.Preflighter, first model.Decision) preview.Verdict {
	for _, st := range first.Steps {
		switch {
		case st.Rule != model.RulePrimary:
		case st.Op == model.OpPreflight:
			return preview.Ask(ctx, agent, st, nil)
		case st.Op == model.OpFence:
			return preview.Verdict{}
		}
	}
	for _, w := range first.Waits {
		if w.Rule == model.RulePrimary {
			return preview.Verdict{Unchecked: w.Reason}
		}
	}
	return preview.Verdict{}
}

// rehearseSwitchover returns the first decision of a switchover to the named node, or why the
// cluster would refuse it, or abort it before asking any database.
func rehearseSwitchover(r model.Report, to string) (model.Decision, error) {
	request := model.Request{Kind: model.RequestSwitchover, Node: to}
	begun, _, err := state.Apply(r.State, state.Command{At: r.Time, Request: &request})
	if err != nil {
		return model.Decision{}, err
	}
	first := plan.Next(begun, r.View, r.Time)
	for _, move := range first.Moves {
		if move.Kind == model.MoveBackSwitchover {
			return first, fmt.Errorf("%w: the switchover would be aborted: %s", model.ErrRefused, move.Reason)
		}
	}
	return first, nil
}

// confirmSwitchover prints the warnings, if there are any, and asks whether to go on.
func confirmSwitchover(c *cobra.Command, warnings []string, yes bool) error {
	for _, warning := range warnings {
		say(c, "warning: %s", warning)
	}
	if len(warnings) > 0 && !yes && !agreed(c, "Switch over anyway?") {
		return errDeclined
	}
	return nil
}

// immediateWarnings adds to the differences the work that a switchover would interrupt now, which
// says nothing about a scheduled one.
func immediateWarnings(r model.Report, to string) []string {
	return append(differences(r, to), interruptions(r, to)...)
}

// differences returns what a switchover to the named node will lose or change.
func differences(r model.Report, to string) (all []string) {
	m, _ := r.State.Member(to)
	for _, id := range []model.NodeID{r.State.Primary.Node, m.ID} {
		svc, _ := r.View.Nodes[id].Status.Service(r.State.Primary.Slot)
		for _, what := range svc.Instance.Unreplicated {
			all = append(all, r.State.Members[id].Name+": a switchover will lose "+what)
		}
		for _, what := range svc.Instance.Differs {
			all = append(all, r.State.Members[id].Name+": "+what)
		}
	}
	return all
}

// interruptions returns a warning for each clone or rewind that a switchover to the named node
// would interrupt, and another if commits would wait because those replicas are missing.
func interruptions(r model.Report, to string) (all []string) {
	s, spare := r.State, 0
	for _, m := range render.Members(r) {
		svc, _ := r.View.Nodes[m.ID].Status.Service(s.Primary.Slot)
		switch op := rebuildOf(s, m.ID); {
		case op == model.OpRewind:
			all = append(all, m.Name+" is being rewound from the primary; a switchover can interrupt that, "+
				"and the node may then need a full clone; wait until `ferryman status` shows it as healthy")
		case op == model.OpClone:
			all = append(all, m.Name+" is being cloned from the primary, or is about to be; a switchover "+
				"can interrupt the clone, which then starts over; wait until `ferryman status` shows "+
				"the node as healthy")
		case m.ID != s.Primary.Node && m.Name != to && svc.Instance.Streaming && s.Settings(m.ID).Synchronous():
			spare++
		}
	}
	if len(all) > 0 && s.Accepted != nil && spare < s.Accepted.Document.Database.Guarantees() {
		all = append(all, fmt.Sprintf("commits on %s will wait until %s or another node has rejoined as a "+
			"synchronous replica", to, primaryOf(r)))
	}
	return all
}

// rebuildOf returns the clone or rewind from the primary that the node is undergoing, or "". A
// pending reinit counts, because its clone can begin before the switchover does.
func rebuildOf(s model.State, id model.NodeID) model.Op {
	request, pending := s.NodeRequests[id]
	pending = pending && request.Kind == model.RequestReinit
	for _, st := range s.Ledger {
		switch {
		case st.Node != id || st.Service != s.Primary.Slot:
		case st.Open() && (st.Op == model.OpClone || st.Op == model.OpRewind):
			return st.Op
		case st.Op == model.OpClone && st.ID >= request.FirstStep && st.Outcome.Done():
			pending = false
		}
	}
	if pending {
		return model.OpClone
	}
	return ""
}

func primaryOf(r model.Report) string { return r.State.Members[r.State.Primary.Node].Name }

// awaitSwitchover waits until the new primary can commit or the switchover has been aborted.
func awaitSwitchover(
	c *cobra.Command, k *console, client *rpc.ControlClient, before model.Report, to string,
) error {
	policy := before.State.Policy()
	limit := k.timeout + policy.SwitchoverTimeout.Std() + policy.WriteBudget.Std()
	var blocked error
	last, err := k.await(c, client, limit, func(r model.Report) (bool, error) {
		if over, err := endOfSwitchover(before, r, to); !over || err != nil {
			return over, err
		}
		blocked = canCommit(r)
		return blocked == nil, nil
	})
	switch {
	case err == nil:
		say(c, "%s is the primary of epoch %d", primaryOf(last), last.State.Primary.Epoch)
	case errors.Is(err, errStillWaiting):
		return cmp.Or(blocked, fmt.Errorf("the switchover has not finished: %w; see `ferryman status`", err))
	}
	return err
}

// endOfSwitchover reports whether the switchover that started after before has finished, with an
// error if its candidate did not become the primary.
func endOfSwitchover(before, now model.Report, to string) (over bool, err error) {
	why, begun := "", false
	for _, e := range now.State.Events {
		if e.Seq > before.State.LastEvent && e.Kind == string(model.RequestSwitchover) {
			begun = true
			if e.Bad {
				why = e.Text
			}
		}
	}
	switch {
	case !begun: // a lagging agent has not seen the switchover yet
		return false, nil
	case now.State.Switchover != nil, now.State.Failover != nil: // a failover takes over if the primary fails
		return false, nil
	case now.State.Primary.Epoch > before.State.Primary.Epoch && primaryOf(now) == to:
		return true, nil
	case why != "" && now.State.Primary.Node == before.State.Primary.Node:
		return true, exitWith(exitFailed, errors.New(why))
	case why != "":
		why = ": " + why
	}
	return true, exitf(exitFailed, "after the switchover the primary is %s, not %s%s", primaryOf(now), to, why)
}

// switchoverCandidate returns the switchover candidate: the named node if it is eligible, or else
// the planner's choice.
func switchoverCandidate(r model.Report, named []string) (string, error) {
	s := r.State
	primary := s.Members[s.Primary.Node]
	if s.Primary.Epoch == 0 {
		return "", fmt.Errorf("%w: there is no primary yet; see `ferryman status`", model.ErrRefused)
	}
	running, _ := r.View.Nodes[primary.ID].Status.Service(s.Primary.Slot)
	var nodes []upgrade.Node
	for _, m := range render.Members(r) {
		nodes = append(nodes, nodeOf(r, m))
	}
	if len(named) == 0 {
		target := s.Desired(model.PartDatabase).Target
		passing := slices.DeleteFunc(slices.Clone(nodes), func(n upgrade.Node) bool {
			_, err := rehearseSwitchover(r, n.Name())
			return err != nil
		})
		to, why, ok := upgrade.Successor(passing, s.Primary, running, target)
		if !ok { // the cluster will say what prevents it
			to, why, ok = upgrade.Successor(nodes, s.Primary, running, target)
		}
		if !ok {
			return "", fmt.Errorf("%w: no replica can replace %s at the moment: %s", model.ErrRefused, primary.Name, why)
		}
		return to.Name(), nil
	}
	m, ok := s.Member(named[0])
	switch {
	case !ok:
		return "", fmt.Errorf("%w: there is no node %q; `ferryman nodes` lists them", model.ErrRefused, named[0])
	case m.ID == primary.ID:
		return "", fmt.Errorf("%w: %s is already the primary", model.ErrRefused, m.Name)
	case s.Major.IsReserve(m.ID):
		return "", fmt.Errorf("%w: %s is the reserve and runs the old major version; only `ferryman rollout undo "+
			"--major` makes it the primary", model.ErrRefused, m.Name)
	}
	if why := upgrade.CannotSucceed(nodeOf(r, m), s.Primary, running); why != "" {
		return "", fmt.Errorf("%w: %s cannot become the primary now: %s", model.ErrRefused, m.Name, why)
	}
	return m.Name, nil
}

func nodeOf(r model.Report, m model.Member) upgrade.Node {
	n := upgrade.Node{Member: m, View: r.View.Nodes[m.ID], Suffrage: r.View.Raft[m.ID],
		Leader: m.ID == r.View.Self, Primary: m.ID == r.State.Primary.Node}
	n.Settings = r.State.Settings(m.ID)
	if r.State.Rollout.Open() {
		_, n.Carried = r.State.Rollout.Passages[m.ID]
	}
	if ok, why := n.View.Status.Healthy(); !ok {
		n.Down = why
	}
	if pending, ok := r.State.NodeRequests[m.ID]; ok {
		n.Down = "its " + pending.Command() + " is pending"
	}
	if r.State.Major.IsReserve(m.ID) {
		n.Down = "it is the reserve of a major upgrade"
	} else if held := render.MajorNodeState(r.State, m.ID); held != "" {
		n.Down = "it is " + held
	}
	if !n.View.Reachable {
		n.Down = "its agent is unreachable"
	}
	return n
}
