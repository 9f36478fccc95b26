// Package commands assembles and runs the command tree. Each folder below it is one group of the
// help. The groups do not import each other; what they share is in ../cli and ../support.
package commands

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/commands/changes"
	"ferryman/cmd/agent/internal/commands/monitoring"
	"ferryman/cmd/agent/internal/commands/operations"
	"ferryman/cmd/agent/internal/commands/recovery"
	"ferryman/cmd/agent/internal/commands/servers"
	"ferryman/cmd/agent/internal/commands/setup"
)

// Run runs one command line, and returns the exit status.
func Run(ctx context.Context, version string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	root := NewRoot(version)
	root.SetArgs(args)
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)
	// An error before a command starts is a usage error.
	began := false
	root.PersistentPreRun = func(*cobra.Command, []string) { began = true }
	c, err := root.ExecuteContextC(ctx)
	if err == nil {
		return cli.ExitOK
	}
	// The command was tried, because this host may be about to become a node.
	if name := cli.IgnoredContext(c); name != "" && began {
		defer cli.PrintError(stderr, fmt.Errorf("context %s was not used: %s", name, onlyOnNode(c)))
	}
	if status, ok := errors.AsType[cli.ExitError](err); ok {
		if status.Err != nil {
			cli.PrintError(stderr, status.Err)
		}
		return status.Code
	}
	if !began {
		cli.PrintError(stderr, fmt.Errorf("%w; usage: `%s` (see `%s --help`)",
			err, strings.TrimSuffix(c.UseLine(), " [flags]"), c.CommandPath()))
		return cli.ExitUsage
	}
	cli.PrintError(stderr, err)
	return cli.ExitCode(err)
}

// onlyOnNode explains that a command does not work from outside.
func onlyOnNode(c *cobra.Command) string {
	return fmt.Sprintf("`%s` works only on a node; log in to one, and run it there", c.CommandPath())
}

// The help lists commands in the order in which they are added, the most common first.
func init() { cobra.EnableCommandSorting = false }

// NewRoot returns the tree of all commands.
func NewRoot(version string) *cobra.Command {
	root := cli.Parent("ferryman", "Manage failover, rolling upgrades and scaling of a database cluster")
	root.SilenceErrors, root.SilenceUsage = true, true
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if ours, ok := patronictlFlags[c.Name()+strings.TrimPrefix(err.Error(), "unknown flag:")]; ok {
			return cli.Usage("%w; use %s", err, ours)
		}
		if flag := strings.TrimPrefix(err.Error(), "unknown flag: --"); cli.WorksOnlyOnNode(c) &&
			(flag == "context" || flag == "api-server" || flag == "on") {
			return cli.Usage("%w; %s", err, onlyOnNode(c))
		}
		return cli.Usage("%w; see `%s --help`", err, c.CommandPath())
	})
	add := func(id, title string, commands []*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: id, Title: title})
		for _, c := range commands {
			c.GroupID = id
			root.AddCommand(c)
		}
	}
	add("monitoring", "Monitoring:", monitoring.Commands(version))
	add("operations", "Operations:", operations.Commands())
	add("changes", "Changes and upgrades:", changes.Commands())
	add("recovery", "Recovery and backups:", recovery.Commands())
	if backups, _, err := root.Find([]string{"backups"}); err == nil {
		backups.AddCommand(changes.BackupsEnableCommand())
	}
	if clusters, _, err := root.Find([]string{"clusters"}); err == nil {
		clusters.AddCommand(changes.ClustersCreateCommand(), changes.ClustersCopyCommand(), changes.ClustersDeleteCommand(),
			changes.ClustersReattachCommand())
	}
	add("setup", "Setup:", setup.Commands())
	if context, _, err := root.Find([]string{"context"}); err == nil {
		context.AddCommand(changes.ContextLoginCommand())
	}
	add("servers", "Servers and demo:", servers.Commands(version))
	if server, _, err := root.Find([]string{"api-server"}); err == nil {
		server.AddCommand(changes.APIServerEnrollCommand(servers.LocateAPIServer))
	}
	root.AddCommand(append(patronictlCommands(), manCommand(), versionCommand(version), exitCodesTopic())...)
	return root
}

func versionCommand(version string) *cobra.Command {
	return &cobra.Command{Use: "version", Short: "Print the version", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := fmt.Fprintln(c.OutOrStdout(), version)
			return err
		}}
}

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
