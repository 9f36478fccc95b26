package setup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/remote"
	"ferryman/model"
)

func operatorsInviteCommand() *cobra.Command {
	var k cli.Console
	var readOnly bool
	c := &cobra.Command{Use: "invite NAME", Short: "Print a file that gives a colleague a context", Args: cobra.ExactArgs(1),
		Long: `Create a key for a new operator of this cluster, and print it with the api-server's address and
CA. Send the file securely; "ferryman context import" reads it.

With --read-only, the file has a personal token instead. That shows this cluster's reports, also in
the dashboard, and replaces any earlier token of NAME for it.

"ferryman operators revoke" withdraws either.`,
		Example: "ferryman operators invite alice >alice.json",
		RunE: func(c *cobra.Command, args []string) error {
			to, err := k.Remote(c)
			if err != nil {
				return err
			} else if to == nil {
				return cli.Usage("an invitation names the api-server through which you work; pass --context")
			}
			if !remote.IsName(args[0]) {
				return cli.Usage("name %q: expected up to 63 letters, digits and ._@-", args[0])
			}
			in, err := to.NewInvitation()
			if err != nil {
				return err
			}
			err = k.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				local, err := client.Local(ctx)
				if err != nil {
					return err
				}
				if to.Name == "" || c.Flags().Changed("cluster") { // the context's name would mislead
					in.Name = cmp.Or(in.Cluster, model.ClusterName(local.State.Cluster))
				}
				if readOnly {
					in.Token = rand.Text() + rand.Text()
					return explainGrant(k.Tunnel.Grant(ctx,
						remote.Grant{Name: args[0], Role: remote.RoleViewer, TokenDigest: remote.Digest([]byte(in.Token))}))
				}
				in.Fingerprint = local.Fingerprint
				in.Key, err = addNewOperator(ctx, k.Tunnel, client, args[0], local.Operators)
				return err
			})
			if err != nil {
				return err
			}
			cli.Say(c, "keep this file secret; %s runs `ferryman context import FILE`", args[0])
			cli.ProtectOutput(c)
			return cli.WriteJSON(c.OutOrStdout(), in, "  ")
		}}
	k.AddFlags(c)
	c.Flags().BoolVar(&readOnly, "read-only", false, "allow only commands that show the last report, such as status, review and backups list")
	return c
}

// addNewOperator creates a key, has the server and the cluster accept it, and returns its file.
func addNewOperator(
	ctx context.Context, server *contexts.Tunnel, client *rpc.ControlClient, name string, accepted []model.OperatorKey,
) (string, error) {
	operator, file, err := remote.NewOperator()
	switch {
	case err != nil:
		return "", err
	case slices.ContainsFunc(accepted, func(key model.OperatorKey) bool { return key.Name() == name }):
		return "", fmt.Errorf("%w: %s has a key already; choose another name, or run `ferryman operators revoke %[2]s` first",
			model.ErrRefused, name)
	}
	if err := server.Grant(ctx, operatorGrant(operator.Key(name))); err != nil {
		return "", explainGrant(err)
	}
	return string(file), requestForKey(ctx, client, model.RequestAddOperator, operator.Key(name))
}

// explainGrant is cli.ExplainServer for a server that has the cluster.
func explainGrant(err error) error {
	if errors.Is(err, model.ErrUnsupported) {
		return cli.Exitf(cli.ExitFailed, "the api-server is too old for personal access; upgrade it first")
	}
	return cli.ExplainServer(err)
}

func contextImportCommand() *cobra.Command {
	var name string
	var replace bool
	c := &cobra.Command{Use: "import FILE", Short: "Save the context from `ferryman operators invite`", Args: cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			var in contexts.Invitation
			if err := hostfs.ReadJSON(args[0], &in); err != nil {
				return cli.Usage("cannot read the invitation: %w", err)
			}
			in.Name = cmp.Or(name, in.Name)
			if _, err := contexts.Load(in.Name); err == nil && !replace {
				return cli.Usage("context %s exists; pass --name to keep it, or --replace", in.Name)
			}
			err := in.Save()
			if err == nil {
				cli.Say(c, "%s is the current context; you can delete %s", in.Name, args[0])
			}
			return err
		}}
	c.Flags().StringVar(&name, "name", "", "name of the context (default: as on the sender's computer)")
	c.Flags().BoolVar(&replace, "replace", false, "replace a context with that name")
	return c
}
