package operations

import (
	"cmp"
	"fmt"

	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"

	"github.com/spf13/cobra"
)

func reinitCommand() *cobra.Command {
	n := nodeRequest{kind: model.RequestReinit, cancelKind: model.RequestCancelReinit}
	c := &cobra.Command{
		Use:   "reinit NODE",
		Short: "Rebuild a replica, or the services of an NDB host",
		Long: `Replace the data of a replica with a new clone, and wait until the replica is streaming.
The old data are preserved on that host until you remove them with "ferryman set-aside".

The request is refused for the primary, while the primary is down, if commits would block
without NODE, and if it would exceed rollout.maxUnavailable.

With NDB Cluster or RonDB, the services of NODE are rebuilt in turn from the other nodes,
or only the one that --slot names.`,
		Args: cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			return n.run(c, args[0], func(r model.Report, m model.Member) error {
				question := fmt.Sprintf("Replace the data on %s with a clone of %s?", m.Name, cli.PrimaryOf(r))
				if r.State.Topology != nil {
					question = fmt.Sprintf("Rebuild %s on %s from the other nodes?", cmp.Or(n.slot, "all services"), m.Name)
				}
				return cli.Confirm(c, question, "reinit replaces the data on "+m.Name+"; pass --yes to confirm")
			})
		},
	}
	n.flags(c)
	c.Flags().StringVar(&n.slot, "slot", "", "the only service to rebuild, for an engine with roles")
	return c
}
