package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/internal/remote"
	"ferryman/model"
	"ferryman/render"
)

// revoker is one run of `ferryman operators revoke`.
type revoker struct {
	cli.Console
	cmd        *cobra.Command
	everywhere bool
	person     remote.Revocation
	// ended are the grants that the api-server has ended, and kept those that it has not.
	ended, kept []remote.Grant
	found       bool
}

func operatorsRevokeCommand() *cobra.Command {
	var k revoker
	c := &cobra.Command{Use: "revoke {NAME | NAME:KEY}", Short: "Permanently end a person's access", Args: cobra.ExactArgs(1),
		Long: `Revoke the keys and the personal tokens with that name, or one key, on this cluster. With
--everywhere, an administrator does so on all clusters of the api-server.

The api-server refuses the person at once, even if a cluster is down. Repeat the command once that
cluster is back, so that it revokes the key too.`,
		Example: "ferryman operators revoke alice --everywhere",
		RunE: func(c *cobra.Command, args []string) error {
			k.cmd, k.person = c, remote.Revocation{Name: args[0]}
			if key := model.OperatorKey(args[0]); key.Check() == nil {
				k.person = remote.Revocation{Name: key.Name(), Key: key.Public()}
			}
			return k.run()
		}}
	k.AddFlags(c)
	c.Flags().BoolVar(&k.everywhere, "everywhere", false, "as an administrator, revoke on all clusters of the api-server")
	return c
}

func (k *revoker) run() error {
	to, err := k.Remote(k.cmd)
	if err != nil {
		return err
	} else if to == nil && k.everywhere {
		return errEverywhereOnNode
	} else if to != nil {
		if err := k.revokeAtServer(); err != nil {
			return err
		}
	}
	failures := k.revokeInCluster(&k.Console)
	if k.everywhere {
		failures = errors.Join(failures, k.revokeInOtherClusters(*to))
	}
	switch {
	case failures != nil && len(k.ended) > 0:
		return cli.Exitf(cli.ExitCode(failures), "%w\nthe api-server refuses %s already; repeat the command, so that "+
			"this outlasts a restore of the server", failures, k.person.Name)
	case failures != nil:
		return failures
	case !k.found && len(k.ended) == 0:
		return cli.Usage("nobody has the name %q; `ferryman operators` lists the names", k.person.Name)
	}
	return nil
}

func (k *revoker) revokeAtServer() error {
	return k.Call(k.cmd, func(ctx context.Context, _ *rpc.ControlClient) (err error) {
		if k.ended, err = k.Tunnel.Revoke(ctx, k.person, k.everywhere); err != nil && k.everywhere {
			return explainGrant(err)
		} else if err != nil {
			return cli.ExplainServer(unlessOldServer(err))
		}
		for _, g := range k.ended {
			cli.Say(k.cmd, "%s", render.PrintableLine(fmt.Sprintf("%s is no longer %s of %s", g.Name, g.Role, cmp.Or(g.Cluster, "the api-server"))))
			if g.Role == remote.RoleAdministrator {
				cli.Say(k.cmd, "warning: an administrator may know the shared tokens; run `ferryman rotate admin-token` and "+
					"`ferryman rotate viewer-token`")
			}
		}
		if k.kept, err = k.Tunnel.Grants(ctx, k.everywhere); err != nil {
			return cli.ExplainServer(err)
		}
		others, _ := k.Tunnel.Grants(ctx, true) // only an administrator may see them
		if i := slices.IndexFunc(others, k.person.Matches); i >= 0 && !k.everywhere {
			cli.Say(k.cmd, "warning: %s still has access to %s; --everywhere ends that too", k.person.Name,
				render.PrintableLine(cmp.Or(others[i].Cluster, "all clusters")))
		}
		return nil
	})
}

func (k *revoker) revokeInOtherClusters(to contexts.Context) (failures error) {
	done := []string{"", to.Cluster}
	for _, g := range k.ended {
		if g.Key == "" || slices.Contains(done, g.Cluster) {
			continue
		}
		done = append(done, g.Cluster)
		if err := k.revokeInCluster(&cli.Console{To: new(to.ForCluster(g.Cluster)), Timeout: k.Timeout}); err != nil {
			failures = errors.Join(failures, fmt.Errorf("cluster %s: %w", render.PrintableLine(g.Cluster), err))
		}
	}
	return failures
}

// revokeInCluster has one cluster refuse the person's keys.
func (k *revoker) revokeInCluster(console *cli.Console) error {
	return console.Call(k.cmd, func(ctx context.Context, client *rpc.ControlClient) error {
		local, err := client.Local(ctx)
		if err != nil {
			return err
		}
		keys, err := k.chooseKeys(local)
		if err != nil {
			return err
		} else if client.IsTunneled() && len(model.Remote{Revoked: keys}.Operators(local.Operators)) == 0 {
			return fmt.Errorf("%w: no key would remain; add another first", model.ErrRefused)
		}
		for _, key := range keys {
			if err := requestForKey(ctx, client, model.RequestRevokeOperator, key); err != nil {
				return err
			}
			k.found = true
			cli.Say(k.cmd, "the change is recorded for %s in %s", key.Signer(), render.PrintableLine(local.State.Cluster))
		}
		return nil
	})
}

// chooseKeys returns the keys that the api-server has revoked, and the person's keys that it does
// not know, such as those in the nodes' configuration.
func (k *revoker) chooseKeys(local rpc.LocalReport) ([]model.OperatorKey, error) {
	if k.person.Key != "" && len(k.ended) == 0 { // another node may accept it
		return []model.OperatorKey{model.OperatorKey(k.person.Name + ":" + k.person.Key)}, nil
	}
	keys := slices.DeleteFunc(slices.Clone(local.Operators), func(key model.OperatorKey) bool {
		hasKey := remote.Revocation{Key: key.Public()}.Matches
		return !slices.ContainsFunc(k.ended, hasKey) && (!k.person.Matches(operatorGrant(key)) || slices.ContainsFunc(k.kept, hasKey))
	})
	if len(keys) > 1 && len(k.ended) == 0 {
		return nil, cli.Usage("%d keys have the name %q; pass a whole key from `ferryman operators`", len(keys), k.person.Name)
	}
	return keys, nil
}
