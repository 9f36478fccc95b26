package servers

import (
	"ferryman/agent"
	"ferryman/agent/config"

	"github.com/spf13/cobra"
)

// guardCommand runs the fencing watchdog. The agent or the watchdog's systemd unit starts it.
func guardCommand(version string) *cobra.Command {
	var path string
	var standby bool
	c := &cobra.Command{Use: "guard", Short: "Run the fencing watchdog, which fences the primary when its lease expires",
		Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return agent.RunGuard(c.Context(), path, standby, version, newLogger(c.ErrOrStderr(), config.Default().Log))
		}}
	c.Flags().StringVar(&path, "spec", "", "configuration file of the fencing watchdog, written by the agent")
	c.Flags().BoolVar(&standby, "standby", false,
		"run as the standby process that takes over if the active fencing watchdog exits or hangs")
	_ = c.MarkFlagRequired("spec") // fails only for an undefined flag
	return c
}
