package monitoring

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/onhost"
	"ferryman/internal/pgbouncer"
	"ferryman/render"
)

func poolsCommand() *cobra.Command {
	var k cli.Console
	var o cli.Output
	c := &cobra.Command{Use: "pools", Short: "List the pools and clients of a node's pooler", Args: cobra.NoArgs,
		Long: `List the pools of a node's pooler, and each client with its address. BACKEND is the pid in
pg_stat_activity while the client is in a transaction. From outside, name the node with --on.`,
		Example: `ferryman pools --on orders-n2`,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := k.RequireNode(c); err != nil {
				return err
			}
			return k.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				pools, err := onhost.ListPools.Call(ctx, &k, client, onhost.None{})
				switch {
				case err != nil:
					return err
				case o.Form != cli.FormTable:
					return o.Write(c.OutOrStdout(), pools)
				case len(pools) == 0:
					cli.Say(c, "the pooler has no clients and no server connections")
					return nil
				}
				return writePools(c.OutOrStdout(), pools)
			})
		}}
	k.AddFlags(c)
	o.AddFlags(c)
	c.AddCommand(renewPoolsCommand())
	return c
}

func writePools(w io.Writer, pools []pgbouncer.Pool) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	name := func(p pgbouncer.Pool) string { return cell(p.Database) + "\t" + cell(p.Role) }
	fmt.Fprintln(t, "DATABASE\tROLE\tMODE\tCLIENTS\tBUSY\tIDLE")
	for _, p := range pools {
		fmt.Fprintf(t, "%s\t%s\t%d\t%d\t%d\n", name(p), p.Mode, len(p.Clients), p.Busy, p.Idle)
	}
	fmt.Fprintln(t, "\nDATABASE\tROLE\tCLIENT\tBACKEND\tWAITING\tAPPLICATION")
	for _, p := range pools {
		for _, c := range p.Clients {
			backend, waiting := "-", "-"
			if c.Backend != 0 {
				backend = strconv.Itoa(c.Backend)
			} else if c.Waiting > 0 {
				waiting = c.Waiting.String()
			}
			fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", name(p), c.Address, backend, waiting, cell(c.Application))
		}
	}
	return t.Flush()
}

// cell returns a client's text in a form that cannot leave its column.
func cell(text string) string {
	quoted := strconv.Quote(render.Printable(text))
	return cmp.Or(quoted[1:len(quoted)-1], "-")
}

func renewPoolsCommand() *cobra.Command {
	var k cli.Console
	c := &cobra.Command{Use: "renew", Short: "Replace the server connections of a node's pooler", Args: cobra.NoArgs,
		Long: `Replace each server connection of a node's pooler once its transaction has ended. No client is
disconnected. The poolers do this by themselves after a change of the server's or a role's settings.`,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := k.RequireNode(c); err != nil {
				return err
			}
			return k.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				_, err := onhost.RenewPools.Call(ctx, &k, client, onhost.None{})
				if err == nil {
					cli.Say(c, "each server connection is replaced once its transaction has ended")
				}
				return err
			})
		}}
	k.AddFlags(c)
	return c
}
