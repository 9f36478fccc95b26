// Package servers has the long-running commands, and those that only their units run.
package servers

import "github.com/spf13/cobra"

// Commands returns the group's commands in the order of the help.
func Commands(version string) []*cobra.Command {
	return []*cobra.Command{agentCommand(version), watchTrialCommand(), guardCommand(version), poolerCommand(), databaseCommand(),
		installCommand(), protectBackupsCommand(), apiServerCommand(), demoCommand(), demoAPIServerCommand(), demodbCommand()}
}
