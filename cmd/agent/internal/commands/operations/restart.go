package operations

import (
	"fmt"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/switchover"
	"ferryman/model"

	"github.com/spf13/cobra"
)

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
			return n.run(c, args[0], func(r model.Report, m model.Member) error {
				if m.ID != r.State.Primary.Node {
					return nil
				}
				for _, warning := range switchover.Differences(r, "") {
					cli.Say(c, "warning: %s", warning)
				}
				if !cli.Agreed(c, m.Name+" is the primary. Switch over, then restart it?") {
					return cli.ErrDeclined
				}
				return nil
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
		// Refuse during a pause, or the restart and its switchover would begin on resume. An error
		// from Report is ignored, because Submit would return it too.
		if r, err := n.Report(c, client); err == nil && r.State.Unmanaged != nil {
			return fmt.Errorf("%w: Ferryman is paused; run `ferryman resume` first", model.ErrRefused)
		}
		err := n.Submit(c, client, model.Request{Kind: model.RequestRestart, Reason: n.reason})
		if err == nil {
			cli.Say(c, "rolling restart requested; run `ferryman rollout status --watch` to see the progress")
		}
		return err
	})
}
