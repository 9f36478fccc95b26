package monitoring

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/bundle"

	"github.com/spf13/cobra"
)

func debugCommand(version string) *cobra.Command {
	return cli.Parent("debug", "Collect diagnostic information", bundleCommand(version))
}

func bundleCommand(version string) *cobra.Command {
	var k cli.Console
	var path string
	c := &cobra.Command{Use: "bundle", Short: "Create a support bundle, without secrets", Args: cobra.NoArgs,
		Long: `Write a tar.gz file with status reports, events, logs, configuration and versions.
Secrets are removed. The command also works while the agent is down, and lists what
it could not collect.`,
		RunE: func(c *cobra.Command, _ []string) error {
			from := bundle.Source{Version: version,
				Call: func(f func(context.Context, *rpc.ControlClient) error) error { return k.Call(c, f) }}
			from.Config, from.ConfigErr = cli.LoadConfig(k.ConfigFile)
			b := bundle.Collect(c.Context(), from)
			if path == "-" {
				return b.Write(c.OutOrStdout())
			}
			file := cmp.Or(path, b.FileName)
			f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
			if err != nil {
				return fmt.Errorf("cannot write the bundle: %w; use --out to choose another location", err)
			}
			if err := errors.Join(b.Write(f), f.Close()); err != nil {
				return errors.Join(err, os.Remove(file))
			}
			for _, m := range b.Missing {
				if !errors.Is(m, fs.ErrNotExist) { // many of the files are optional
					cli.PrintError(c.ErrOrStderr(), fmt.Errorf("missing from the support bundle: %w", m))
				}
			}
			cli.Say(c, "review the support bundle before sharing it: only the contents of readable secret "+
				"files and the values of keys whose names suggest a secret were redacted")
			_, err = fmt.Fprintln(c.OutOrStdout(), file)
			return err
		}}
	k.AddFlags(c)
	c.Flags().StringVar(&path, "out", "", "output file, or - for standard output (default: named after the node and time)")
	return c
}
