package commands

import (
	"ferryman/cmd/agent/internal/cli"

	"github.com/spf13/cobra"
)

// patronictlCommands returns hidden commands that have patronictl's names and only point to the
// Ferryman equivalent. They are not aliases, because the arguments differ.
func patronictlCommands() (commands []*cobra.Command) {
	for name, advice := range map[string]string{
		"list":        "`ferryman nodes` or `ferryman status`",
		"topology":    "`ferryman nodes`",
		"history":     "`ferryman events`",
		"show-config": "`ferryman desired show`",
		"edit-config": "`ferryman desired edit`",
		"reload":      "`ferryman desired edit`; changed parameters are reloaded automatically",
		"flush":       "`ferryman switchover --cancel` or `ferryman restart NODE --cancel`",
		"remove":      "`ferryman leave NODE` for each node instead; Ferryman has no DCS to clean up",
		"dsn":         "`ferryman nodes -o json` for the databases' addresses",
		"query":       "the database's own client; `ferryman status` names the primary",
	} {
		commands = append(commands, &cobra.Command{
			Use: name, Short: "Use " + advice, Hidden: true, DisableFlagParsing: true,
			RunE: func(*cobra.Command, []string) error {
				return cli.Usage("%q is a patronictl command; use %s", name, advice)
			},
		})
	}
	return commands
}

// patronictlFlags maps patronictl's flags, on the commands that both tools have, to Ferryman's.
var patronictlFlags = map[string]string{
	"switchover --candidate": "`ferryman switchover NODE`",
	"switchover --leader":    "`ferryman switchover NODE`, naming the new primary",
	"switchover --scheduled": "--at",
	"switchover --force":     "--yes",
	"failover --candidate":   "`ferryman failover NODE`",
	"restart --force":        "--yes",
	"reinit --force":         "--yes",
}
