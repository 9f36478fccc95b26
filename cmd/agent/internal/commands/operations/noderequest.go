package operations

import (
	"context"
	"errors"
	"fmt"

	"ferryman/agent/plan"
	"ferryman/agent/rpc"
	"ferryman/agent/state"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"

	"github.com/spf13/cobra"
)

// nodeRequest holds what `restart NODE` and `reinit NODE` have in common.
type nodeRequest struct {
	cli.Console
	kind, cancelKind    model.RequestKind
	reason, slot        string
	yes, noWait, cancel bool
}

func (n *nodeRequest) flags(c *cobra.Command) {
	n.Console.AddFlags(c)
	c.Flags().StringVar(&n.reason, "reason", "", "reason for the request, shown in the list of events")
	c.Flags().BoolVarP(&n.yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&n.noWait, "no-wait", false, "return without waiting for NODE to be healthy")
	c.Flags().BoolVar(&n.cancel, "cancel", false, "withdraw the pending request for NODE")
}

// run checks the request, has it confirmed, submits it and waits for the result.
func (n *nodeRequest) run(
	c *cobra.Command, node string, ask func(model.Report, model.Member) error,
) error {
	request := model.Request{Kind: n.kind, Node: node, Reason: n.reason, Slot: n.slot}
	if n.cancel {
		request.Kind = n.cancelKind
		return n.SubmitAndSay(c, request, "the %s of %s is cancelled; an operation that is already running on the node "+
			"will finish", c.Name(), node)
	}
	return n.WithReport(c, func(_ context.Context, client *rpc.ControlClient, before model.Report) error {
		m, err := checkNodeRequest(before, request)
		if err == nil && !n.yes {
			err = ask(before, m)
		}
		if err == nil {
			err = n.Submit(c, client, request)
		}
		if err != nil {
			return err
		}
		cli.Say(c, "%s of %s requested; it continues if this command is interrupted", c.Name(), m.Name)
		if n.noWait {
			return nil
		}
		return n.wait(c, client, m, before.State.LastEvent)
	})
}

// checkNodeRequest returns the member that request names, or why it cannot begin now.
func checkNodeRequest(r model.Report, request model.Request) (model.Member, error) {
	m, _ := r.State.Member(request.Node)
	var err error // the request may end a node update that would otherwise block it
	if r.State, _, err = state.Apply(r.State, state.Command{At: r.Time, Request: &request}); err != nil {
		return m, err
	}
	err = plan.CheckNodeRequest(r, request.Kind, m.ID)
	if err != nil && len(r.State.Members) == 1 {
		err = fmt.Errorf("%w; to restart the database in place, run `ferryman restart` without naming a node", err)
	}
	return m, err
}

// wait prints the node's events with a Seq above seen, until the request has finished.
func (n *nodeRequest) wait(
	c *cobra.Command, client *rpc.ControlClient, m model.Member, seen uint64,
) error {
	_, err := n.Await(c, client, 0, func(r model.Report) (bool, error) {
		for _, e := range r.State.Events {
			if e.Seq <= seen || e.Node != m.ID {
				continue
			}
			seen = e.Seq
			final := e.Kind == model.NodeRequest{Kind: n.kind}.Command()
			if final && e.Bad {
				return true, errors.New(e.Text)
			}
			cli.Say(c, "%s", model.Brief(e.Text))
			if final {
				return true, nil
			}
		}
		return false, nil
	})
	if errors.Is(err, cli.ErrStillWaiting) {
		return fmt.Errorf("%w; the %s continues, see `ferryman status`", err, c.Name())
	}
	return err
}
