package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/internal/remote"
	"ferryman/model"
	"ferryman/render"
)

func operatorsCommand() *cobra.Command {
	var k cli.Console
	var everywhere bool
	c := &cobra.Command{Use: "operators", Short: "List, invite or revoke the people who work from outside", Args: cobra.NoArgs,
		Long: `List the keys whose commands the agent accepts through the api-server: those in its
remote.operator_keys and those that were added, without the revoked ones.

"ferryman operators invite" gives a new operator a key and a context. To keep the private key on one
computer, run "ferryman operators key" there, and have an existing operator add the printed key.`,
		RunE: func(c *cobra.Command, _ []string) error {
			if everywhere {
				return listEveryone(c, &k)
			}
			local, err := k.Local(c)
			if err != nil {
				return err
			}
			for _, key := range local.Operators {
				fmt.Fprintln(c.OutOrStdout(), key)
			}
			if len(local.Operators) == 0 {
				cli.Say(c, "%s accepts no commands from outside; see remote.operator_keys", local.Status.Name)
			} else if local.Fingerprint != "" {
				cli.Say(c, "the fingerprint of cluster %s is %s", local.State.Cluster, local.Fingerprint)
			}
			return listViewers(c, k.Tunnel)
		}}
	k.AddFlags(c)
	c.Flags().BoolVar(&everywhere, "everywhere", false, "as an administrator, list everyone's roles on the api-server")
	c.AddCommand(operatorsInviteCommand(), operatorsKeyCommand(), operatorsAddCommand(), operatorsRevokeCommand())
	return c
}

func listViewers(c *cobra.Command, server *contexts.Tunnel) error {
	if server == nil {
		return nil
	}
	grants, err := server.Grants(c.Context(), false)
	for _, g := range grants {
		if g.Role == remote.RoleViewer {
			cli.Say(c, "%s is a viewer", render.PrintableLine(g.Name))
		}
	}
	return cli.ExplainServer(unlessOldServer(err))
}

func listEveryone(c *cobra.Command, k *cli.Console) error {
	return k.Call(c, func(ctx context.Context, _ *rpc.ControlClient) error {
		if k.Tunnel == nil {
			return errEverywhereOnNode
		}
		grants, err := k.Tunnel.Grants(ctx, true)
		if err != nil {
			return explainGrant(err)
		}
		slices.SortStableFunc(grants, func(a, b remote.Grant) int { return cmp.Compare(a.Name, b.Name) })
		t := tabwriter.NewWriter(c.OutOrStdout(), 0, 0, 2, ' ', 0)
		fmt.Fprintln(t, "NAME\tROLE\tCLUSTER\tKEY\tINVITED BY")
		for _, g := range grants {
			row := []string{g.Name, string(g.Role), g.Cluster, g.Key, g.By}
			for i, cell := range row {
				row[i] = cmp.Or(render.PrintableLine(cell), "-")
			}
			fmt.Fprintln(t, strings.Join(row, "\t"))
		}
		return t.Flush()
	})
}

var errEverywhereOnNode = cli.Usage("--everywhere works through the api-server; pass --context")

// unlessOldServer drops the error of a server without roles, which admits only its token.
func unlessOldServer(err error) error {
	if errors.Is(err, model.ErrUnsupported) {
		return nil
	}
	return err
}

func operatorsKeyCommand() *cobra.Command {
	var name string
	c := &cobra.Command{Use: "key", Short: "Print your public key, and create it if necessary", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			path, key, err := contexts.EnsureKey()
			if err != nil {
				return err
			}
			if name != "" {
				key = model.OperatorKey(name + ":" + key.Public())
			}
			if key.Check() != nil {
				return cli.Usage("--name %q: expected up to 63 letters, digits and ._@-", name)
			}
			cli.Say(c, "the private key is in %s", path)
			_, err = fmt.Fprintln(c.OutOrStdout(), key)
			return err
		}}
	c.Flags().StringVar(&name, "name", "", "your name in the cluster's events (default: your user name)")
	return c
}

func operatorsAddCommand() *cobra.Command {
	var k cli.Console
	c := &cobra.Command{Use: "add NAME:KEY", Short: "Accept commands that are signed by another key", Args: cobra.ExactArgs(1),
		Long: `Make the holder of a key an operator of this cluster. On a node, the command cannot tell the
api-server, which then admits the key only together with the administrator's token.`,
		RunE: func(c *cobra.Command, args []string) error {
			key := model.OperatorKey(args[0])
			if err := key.Check(); err != nil {
				return err
			}
			return k.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				if err := requestForKey(ctx, client, model.RequestAddOperator, key); err != nil {
					return err
				} else if k.Tunnel != nil {
					if err := unlessOldServer(k.Tunnel.Grant(ctx, operatorGrant(key))); err != nil {
						return cli.ExplainServer(err)
					}
				}
				cli.Say(c, "the change is recorded for %s", key.Signer())
				return nil
			})
		}}
	k.AddFlags(c)
	return c
}

func operatorGrant(key model.OperatorKey) remote.Grant {
	return remote.Grant{Name: key.Name(), Role: remote.RoleOperator, Key: key.Public()}
}

func requestForKey(ctx context.Context, client *rpc.ControlClient, kind model.RequestKind, key model.OperatorKey) error {
	return cli.SubmitRequest(ctx, client, model.Request{Kind: kind, Remote: model.RemoteRequest{Operator: key}})
}
