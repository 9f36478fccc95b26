// Package monitoring has the commands that show the state of clusters.
package monitoring

import "github.com/spf13/cobra"

// Commands returns the group's commands in the order of the help.
func Commands(version string) []*cobra.Command {
	return []*cobra.Command{statusCommand(), nodesCommand(), eventsCommand(), logsCommand(), poolsCommand(), reviewCommand(),
		haproxyCommand(), clustersCommand(), debugCommand(version)}
}
