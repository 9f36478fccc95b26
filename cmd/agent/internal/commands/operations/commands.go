// Package operations has the commands that act on the primary, on one node, or on automation.
package operations

import "github.com/spf13/cobra"

// Commands returns the group's commands in the order of the help.
func Commands() []*cobra.Command {
	return []*cobra.Command{switchoverCommand(), failoverCommand(), restartCommand(), reinitCommand(),
		pauseCommand(), resumeCommand(), freezeCommand(), unfreezeCommand(), stopCommand(), leaveCommand()}
}
