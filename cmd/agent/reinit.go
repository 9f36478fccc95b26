package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"ferryman"
)

func reinitCommand() *cobra.Command {
	n := nodeRequest{kind: ferryman.RequestReinit, cancelKind: ferryman.RequestCancelReinit}
	c := &cobra.Command{
		Use:   "reinit NODE",
		Short: "Rebuild a replica from the primary",
		Long: `Replace the data of a replica with a new clone, and wait until the replica is streaming.
The old data are preserved on that host until you remove them with "ferryman set-aside".

The request is refused for the primary, while the primary is down, if commits would block
without NODE, and if it would exceed rollout.maxUnavailable.`,
		Args: cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			return n.run(c, args[0], func(r ferryman.Report, m ferryman.Member) error {
				if !isTerminal(c.InOrStdin()) {
					return usage("reinit replaces the data on %s; pass --yes to confirm", m.Name)
				}
				if !agreed(c, fmt.Sprintf("Replace the data on %s with a clone of %s?", m.Name, primaryOf(r))) {
					return errDeclined
				}
				return nil
			})
		},
	}
	n.flags(c)
	return c
}
