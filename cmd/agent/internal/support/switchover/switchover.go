// Package switchover chooses a candidate, requests a switchover and waits for its result.
package switchover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/preview"
	"ferryman/internal/text/render"
	"ferryman/model"

	"github.com/spf13/cobra"
)

// Run switches over to the node in args, or to the best candidate, and waits for the result.
func Run(c *cobra.Command, k *cli.Console, args []string, yes, dry bool) error {
	return k.WithReport(c, func(_ context.Context, client *rpc.ControlClient, before model.Report) error {
		var to string
		err := k.Within(c, func(ctx context.Context) (err error) {
			to, err = checkedCandidate(ctx, client, before, args)
			return err
		})
		if err != nil {
			return err
		}
		if dry {
			return k.Within(c, func(ctx context.Context) error {
				return previewSwitchover(ctx, c.OutOrStdout(), client, before, to)
			})
		}
		if err := Confirm(c, immediateWarnings(before, to), yes); err != nil {
			return err
		}
		request := model.Request{Kind: model.RequestSwitchover, Node: to}
		if err := k.Submit(c, client, request); err != nil {
			return err
		}
		cli.Say(c, "switching over from %s to %s", cli.PrimaryOf(before), to)
		return awaitSwitchover(c, k, client, before, to)
	})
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
	text := fmt.Sprintf("%s would replace %s as the primary\n", to, cli.PrimaryOf(r))
	if v.Unchecked != "" {
		text += "not checked: " + preview.NotMade(to, v.Unchecked) + "\n"
	}
	for _, warning := range immediateWarnings(r, to) {
		text += "warning: " + warning + "\n"
	}
	_, err = io.WriteString(w, text)
	return err
}

// Confirm prints the warnings, if there are any, and asks whether to go on.
func Confirm(c *cobra.Command, warnings []string, yes bool) error {
	for _, warning := range warnings {
		cli.Say(c, "warning: %s", warning)
	}
	if len(warnings) > 0 && !yes && !cli.Agreed(c, "Switch over anyway?") {
		return cli.ErrDeclined
	}
	return nil
}

// immediateWarnings returns the Differences and the work that a switchover would interrupt now. The
// latter is irrelevant to a scheduled switchover.
func immediateWarnings(r model.Report, to string) []string {
	return append(Differences(r, to), interruptions(r, to)...)
}

// Differences returns what a switchover to the named node will lose or change.
func Differences(r model.Report, to string) (all []string) {
	m, _ := r.State.Member(to)
	for _, id := range []model.NodeID{r.State.Primary.Node, m.ID} {
		svc, _ := r.View.Nodes[id].Status.Service(r.State.Primary.Slot)
		for _, what := range svc.Instance.Unreplicated {
			all = append(all, r.State.Members[id].Name+": a switchover will lose "+what)
		}
		if why := svc.Instance.Incompatible; why != "" && svc.Instance.Damaged == "" { // damage is a blocker
			all = append(all, r.State.Members[id].Name+": "+why+"; rebuild them with REINDEX before clients write")
		}
		for _, what := range svc.Instance.Differs {
			all = append(all, r.State.Members[id].Name+": "+what)
		}
	}
	for _, problem := range r.View.Nodes[m.ID].Status.Problems { // such as a repository that is not mounted
		all = append(all, m.Name+": "+render.PrintableLine(problem))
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
			"synchronous replica", to, cli.PrimaryOf(r)))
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

// awaitSwitchover waits until the new primary can commit or the switchover has been aborted.
func awaitSwitchover(
	c *cobra.Command, k *cli.Console, client *rpc.ControlClient, before model.Report, to string,
) error {
	policy := before.State.Policy()
	limit := k.Timeout + policy.SwitchoverTimeout.Std() + policy.WriteBudget.Std()
	var blocked error
	last, err := k.Await(c, client, limit, func(r model.Report) (bool, error) {
		if over, err := endOfSwitchover(before, r, to); !over || err != nil {
			return over, err
		}
		blocked = cli.CanCommit(r)
		return blocked == nil, nil
	})
	switch {
	case err == nil:
		cli.Say(c, "%s is the primary of epoch %d", cli.PrimaryOf(last), last.State.Primary.Epoch)
	case c.Context().Err() != nil:
		return fmt.Errorf("%w; the switchover goes on, see `ferryman status`", err)
	case errors.Is(err, cli.ErrStillWaiting):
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
	case now.State.Primary.Epoch > before.State.Primary.Epoch && cli.PrimaryOf(now) == to:
		return true, nil
	case why != "" && now.State.Primary.Node == before.State.Primary.Node:
		return true, cli.Exit(cli.ExitFailed, errors.New(why))
	case why != "":
		why = ": " + why
	}
	return true, cli.Exitf(cli.ExitFailed, "after the switchover the primary is %s, not %s%s", cli.PrimaryOf(now), to, why)
}
