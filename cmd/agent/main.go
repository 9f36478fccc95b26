// The ferryman binary contains the agent, the reference api-server, the demo and the administration
// commands.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
)

// version ends in -pre except in a release. packaging/version reads this line, and packaging/build
// overrides the value through the linker.
var version = "0.5.0-pre"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, version, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// run is the whole program; it returns the exit status.
func run(ctx context.Context, version string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	root := newRoot(version)
	root.SetArgs(args)
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)
	// An error before a command starts is a usage error.
	began := false
	root.PersistentPreRun = func(*cobra.Command, []string) { began = true }
	c, err := root.ExecuteContextC(ctx)
	if err == nil {
		return exitOK
	}
	var status exitStatus
	if errors.As(err, &status) {
		if status.err != nil {
			printError(stderr, status.err)
		}
		return status.code
	}
	if !began {
		printError(stderr, fmt.Errorf("%w; usage: `%s` (see `%s --help`)",
			err, strings.TrimSuffix(c.UseLine(), " [flags]"), c.CommandPath()))
		return exitUsage
	}
	printError(stderr, err)
	return exitCode(err)
}

// The help lists commands in the order in which they are added, the most common first.
func init() { cobra.EnableCommandSorting = false }

// newRoot returns the tree of all commands.
func newRoot(version string) *cobra.Command {
	root := commandGroup("ferryman", "Manage failover, rolling upgrades and scaling of a database cluster")
	root.SilenceErrors, root.SilenceUsage = true, true
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if ours, ok := patronictlFlags[c.Name()+strings.TrimPrefix(err.Error(), "unknown flag:")]; ok {
			return usage("%w; use %s", err, ours)
		}
		return usage("%w; see `%s --help`", err, c.CommandPath())
	})
	add := func(id, title string, commands []*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: id, Title: title})
		for _, c := range commands {
			c.GroupID = id
			root.AddCommand(c)
		}
	}
	add("monitoring", "Monitoring:", monitoringCommands(version))
	add("operations", "Operations:", operationsCommands())
	add("changes", "Changes and upgrades:", changesCommands())
	add("recovery", "Recovery and backups:", recoveryCommands())
	add("setup", "Setup:", setupCommands())
	add("servers", "Servers and demo:", serversCommands(version))
	root.AddCommand(append(patronictlCommands(), manCommand(), versionCommand(version), exitCodesTopic())...)
	return root
}

// commandGroup returns a command that only has subcommands. Unlike cobra's default, it fails on an
// unknown one.
func commandGroup(use, short string, commands ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: use, Short: short,
		Args: func(c *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			hint := fmt.Sprintf("`%s --help` lists the commands", c.CommandPath())
			if near := c.SuggestionsFor(args[0]); len(near) > 0 {
				hint = fmt.Sprintf("did you mean `%s %s`?", c.CommandPath(), near[0])
			}
			return usage("unknown command %q; %s", args[0], hint)
		},
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() }}
	c.SuggestionsMinimumDistance = 2
	c.AddCommand(commands...)
	return c
}

func versionCommand(version string) *cobra.Command {
	return &cobra.Command{Use: "version", Short: "Print the version", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := fmt.Fprintln(c.OutOrStdout(), version)
			return err
		}}
}

// monitoringCommands returns the group's commands in the order of the help.
func monitoringCommands(version string) []*cobra.Command {
	return []*cobra.Command{statusCommand(), nodesCommand(), eventsCommand(), reviewCommand(),
		clustersCommand(), debugCommand(version)}
}

// operationsCommands returns the group's commands in the order of the help.
func operationsCommands() []*cobra.Command {
	return []*cobra.Command{switchoverCommand(), failoverCommand(), restartCommand(), reinitCommand(),
		pauseCommand(), resumeCommand(), freezeCommand(), unfreezeCommand(), stopCommand(), leaveCommand()}
}

// changesCommands returns the group's commands in the order of the help.
func changesCommands() []*cobra.Command {
	return []*cobra.Command{desiredCommand(), planCommand(), upgradeCommand(), rolloutCommand(),
		relocateCommand(), relocateFilesCommand()}
}

// recoveryCommands returns the group's commands in the order of the help.
func recoveryCommands() []*cobra.Command {
	return []*cobra.Command{backupsCommand(), restoreCommand(), setAsideCommand(),
		saveStateCommand(), oldBackupCommand(), recoverCommand(), confirmMoveCommand(), partialStartCommand()}
}

// setupCommands returns the group's commands in the order of the help.
func setupCommands() []*cobra.Command {
	return []*cobra.Command{quickstartCommand(), setupCommand(), initCommand(), joinCommand(), certsCommand(),
		configCommand(), adoptCommand(), importCommand(), handBackCommand(), handBackServiceCommand(), engineCommand()}
}

// serversCommands returns the group's commands in the order of the help.
func serversCommands(version string) []*cobra.Command {
	return []*cobra.Command{agentCommand(version), watchCommand(), guardCommand(version), databaseCommand(),
		installCommand(), apiServerCommand(), demoCommand(), demoAPIServerCommand(), demodbCommand()}
}
