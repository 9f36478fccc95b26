package operations

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"ferryman/agent/plan"
	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"
)

// nodeRequest holds what `restart NODE` and `reinit NODE` have in common.
type nodeRequest struct {
	cli.Console
	kind, cancelKind model.RequestKind
	reason, slot     string
	noWait, cancel   bool
	costs            cli.Costs
}

func (n *nodeRequest) flags(c *cobra.Command) {
	n.Console.AddFlags(c)
	c.Flags().StringVar(&n.reason, "reason", "", "reason for the request, shown in the list of events")
	n.costs.AddFlags(c, "do not ask for confirmation")
	c.Flags().BoolVar(&n.noWait, "no-wait", false, "return without waiting for NODE to be healthy")
	c.Flags().BoolVar(&n.cancel, "cancel", false, "withdraw the pending request for NODE")
}

// run has the request confirmed, submits it and waits for the result.
func (n *nodeRequest) run(c *cobra.Command, node string, prompt func(model.Report, model.Member) cli.Prompt) error {
	request := model.Request{Kind: n.kind, Node: node, Reason: n.reason, Slot: n.slot}
	if n.cancel {
		request.Kind = n.cancelKind
		return n.SubmitAndSay(c, request, "the %s of %s is cancelled; an operation that is already running on the node "+
			"will finish", c.Name(), node)
	}
	return n.WithReport(c, func(_ context.Context, client *rpc.ControlClient, before model.Report) error {
		m, _ := before.State.Member(node)
		request, err := n.costs.Confirm(c, before, request, prompt(before, m))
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

func restartCommand() *cobra.Command {
	n := nodeRequest{kind: model.RequestRestartNode, cancelKind: model.RequestCancelRestart}
	c := &cobra.Command{
		Use:   "restart [NODE]",
		Short: "Restart the database on NODE, or on all nodes in turn",
		Long: `Restart the database on NODE and wait until it is healthy. A primary is switched over first.
The request is refused if commits would block without NODE, or if it would exceed
rollout.maxUnavailable.

Without NODE, begin a rolling restart of all nodes and return at once.`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) == 0 {
				return n.restartAll(c)
			}
			return n.run(c, args[0], func(r model.Report, m model.Member) cli.Prompt {
				if m.ID != r.State.Primary.Node {
					return cli.Prompt{Question: "Restart " + m.Name + " anyway?"}
				}
				return cli.Prompt{Question: m.Name + " is the primary. Switch over, then restart it?", Always: true}
			})
		},
	}
	n.flags(c)
	return c
}

func (n *nodeRequest) restartAll(c *cobra.Command) error {
	if n.cancel {
		return cli.Usage("--cancel needs a node; `ferryman rollout abort` stops a rolling restart")
	}
	return n.With(c, func(client *rpc.ControlClient) error {
		request := model.Request{Kind: model.RequestRestart, Reason: n.reason}
		err := n.Submit(c, client, request)
		if err == nil {
			cli.Say(c, "rolling restart requested; run `ferryman rollout status --watch` to see the progress")
		}
		return err
	})
}

func reinitCommand() *cobra.Command {
	n := nodeRequest{kind: model.RequestReinit, cancelKind: model.RequestCancelReinit}
	c := &cobra.Command{
		Use:   "reinit NODE",
		Short: "Rebuild a replica, or the services of an NDB host",
		Long: `Replace the data of a replica with a new clone, and wait until the replica is streaming.
The old data are preserved on that host until you remove them with "ferryman set-aside".
If a second copy does not fit, PostgreSQL restores a backup over them instead, provided that
they have no writes of their own.

The request is refused for the primary, while the primary is down, if commits would block
without NODE, and if it would exceed rollout.maxUnavailable.

With NDB Cluster or RonDB, the services of NODE are rebuilt in turn from the other nodes,
or only the one that --slot names.`,
		Args: cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			return n.run(c, args[0], func(r model.Report, m model.Member) cli.Prompt {
				question := fmt.Sprintf("Replace the data on %s with a clone of %s?", m.Name, cli.PrimaryOf(r))
				if method, ok := plan.PreviewCopies(r).Clones[m.ID]; ok {
					cli.Say(c, "the clone %s", method)
				}
				if r.State.Topology != nil {
					question = fmt.Sprintf("Rebuild %s on %s from the other nodes?", cmp.Or(n.slot, "all services"), m.Name)
				}
				return cli.Prompt{Question: question, Always: true,
					NeedsYes: "reinit replaces the data on " + m.Name + "; pass --yes to confirm"}
			})
		},
	}
	n.flags(c)
	c.Flags().StringVar(&n.slot, "slot", "", "the only service to rebuild, for an engine with roles")
	return c
}
