package recovery

import (
	"context"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"
	"ferryman/render"

	"github.com/spf13/cobra"
)

// setAsideCommand lists and removes preserved data directories, which are never deleted
// automatically.
func setAsideCommand() *cobra.Command {
	var k cli.Console
	var o cli.Output
	c := &cobra.Command{Use: "set-aside", Short: "List or remove preserved data directories on this host", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := k.RequireNode(c); err != nil {
				return err
			}
			all, err := listPreserved(k.Local(c))
			switch {
			case err != nil:
				return err
			case o.Form != cli.FormTable:
				return o.Write(c.OutOrStdout(), all)
			case len(all) == 0:
				cli.Say(c, "there are no preserved data directories on this host")
				return nil
			}
			return writePreserved(c.OutOrStdout(), all)
		}}
	k.AddFlags(c)
	o.AddFlags(c)
	c.AddCommand(setAsideRemoveCommand())
	return c
}

func setAsideRemoveCommand() *cobra.Command {
	var k cli.Console
	var older time.Duration
	var costs cli.Costs
	c := &cobra.Command{Use: "remove [PATH...]", Short: "Permanently delete preserved data directories",
		Long: `Permanently delete preserved data directories on this host, selected by path or by
age. "ferryman set-aside" lists them.`,
		RunE: func(c *cobra.Command, paths []string) error {
			byAge := c.Flags().Changed("older-than")
			if byAge == (len(paths) > 0) || older < 0 {
				return cli.Usage("specify the directories to delete: either paths from `ferryman " +
					"set-aside`, or an age such as --older-than 168h")
			}
			if err := k.RequireNode(c); err != nil {
				return err
			}
			if byAge {
				all, err := listPreserved(k.Local(c))
				if err != nil {
					return err
				}
				for _, a := range all {
					if time.Since(a.Since) > older {
						paths = append(paths, a.Path)
					}
				}
			}
			if len(paths) == 0 {
				cli.Say(c, "no preserved data directory on this host is older than %s", older)
				return nil
			}
			if err := costs.ConfirmCosts(c, nil, cli.Prompt{Always: true, Question: "These directories may have the only copy of some writes:\n  " +
				render.Printable(strings.Join(paths, "\n  ")) + "\nDelete them?"}); err != nil {
				return err
			}
			return k.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				if err := client.Discard(ctx, rpc.DiscardRequest{Paths: paths}); err != nil {
					return err
				}
				for _, path := range paths {
					cli.Say(c, "removed %s", path)
				}
				return nil
			})
		}}
	k.AddFlags(c)
	c.Flags().DurationVar(&older, "older-than", 0, "delete the preserved data directories that are older than this")
	c.Flags().BoolVarP(&costs.Yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func listPreserved(local rpc.LocalReport, err error) ([]model.Aside, error) {
	all := []model.Aside{}
	for _, svc := range local.Status.Services {
		all = append(all, svc.Instance.SetAside...)
	}
	return all, err
}

func writePreserved(w io.Writer, all []model.Aside) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "SINCE\tSIZE\tPATH")
	for _, a := range all {
		fmt.Fprintf(t, "%s\t%s\t%s\n", a.Since.UTC().Format(time.DateTime), a.Bytes.Human(), a.Path)
	}
	return t.Flush()
}
