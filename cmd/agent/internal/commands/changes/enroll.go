package changes

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/apiserver"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/internal/remote"
	"ferryman/model"
	"ferryman/render"
)

// APIServerEnrollCommand returns `ferryman api-server enroll`. locate finds the files of the
// server with that configuration.
func APIServerEnrollCommand(locate func(config string) (apiserver.Config, error)) *cobra.Command {
	var loginFile, config string
	c := &cobra.Command{Use: "enroll [NAME:KEY]", Short: "Enroll an administrator, and end the access of old invitations",
		Args: cobra.MaximumNArgs(1),
		Long: `Make a key, by default your own, an administrator's. With --login, run the command on your own
computer; it also adds the key to the clusters that accept yours. Otherwise run it as root on the
server, with the output of "ferryman operators key".

The invitations of version 0.7.0 contain the server's tokens. So the first run after the upgrade
replaces both, and prints the new ones: adminToken for pipelines, and viewerToken for monitoring.
Operators keep the clusters that accept their keys, but need this version. Invite viewers again.`,
		Example: "ferryman api-server enroll --login login.json >tokens.json",
		RunE: func(c *cobra.Command, args []string) error {
			e := remote.Enrollment{Migrate: true}
			if len(args) > 0 {
				e.Key = model.OperatorKey(args[0])
				if err := e.Key.Check(); err != nil {
					return err
				}
			}
			if loginFile != "" {
				return enrollWithLogin(c, loginFile, e)
			} else if e.Key == "" {
				return cli.Usage("pass --login, or on the server the administrator's key from `ferryman operators key`")
			}
			server, err := locate(config)
			if err != nil {
				return err
			}
			tokens, err := apiserver.Enroll(server, e)
			if err != nil {
				return err
			}
			return reportEnrollment(c, e.Key, tokens)
		}}
	c.Flags().StringVar(&loginFile, "login", "", "`file` with the output of \"ferryman api-server setup\"")
	c.Flags().StringVar(&config, "config", "/etc/ferryman/api-server.yaml", "on the server, the path of its configuration")
	c.MarkFlagsMutuallyExclusive("login", "config")
	return c
}

func enrollWithLogin(c *cobra.Command, path string, e remote.Enrollment) error {
	login, err := readLogin(c, path)
	if err != nil {
		return err
	} else if login.Recovery == nil {
		return cli.Usage("%s is not a recovery file; repeat `ferryman api-server setup`, which prints one", path)
	}
	to, err := useLogin(c, path, login)
	if err == nil && e.Key == "" {
		_, e.Key, err = contexts.EnsureKey()
	}
	if err != nil {
		return err
	}
	tokens, err := sendEnrollment(c, login, e)
	if errors.Is(err, model.ErrUnsupported) {
		return cli.Exitf(cli.ExitFailed, "the api-server is too old to have administrators; upgrade it first")
	} else if err != nil {
		return cli.ExplainServer(err)
	}
	if err := reportEnrollment(c, e.Key, tokens); err != nil {
		return err
	}
	return addToClusters(c, to, e.Key)
}

func reportEnrollment(c *cobra.Command, key model.OperatorKey, tokens remote.Tokens) error {
	cli.Say(c, "%s is an administrator", key.Signer())
	if tokens.Admin == "" {
		cli.Say(c, "no token was replaced, because no invitation has the current ones; `ferryman rotate` replaces them")
		return nil
	}
	cli.Say(c, "the old tokens no longer work; give adminToken to your pipelines and viewerToken to your monitoring, "+
		"invite the viewers again, and check `ferryman operators --everywhere`")
	cli.ProtectOutput(c)
	return cli.WriteJSON(c.OutOrStdout(), tokens, "  ")
}

// addToClusters has every cluster accept an administrator's key. The server cannot do that, because
// a cluster obeys only its operators.
func addToClusters(c *cobra.Command, to contexts.Context, key model.OperatorKey) error {
	server, err := source.NewClient(to.Remote())
	var f fleet.Fleet
	if err == nil {
		err = server.Get(c.Context(), fleet.PathClusters, nil, &f)
	}
	for _, s := range f.Clusters {
		console := cli.Console{To: new(to.ForCluster(s.Name)), Timeout: cli.DefaultTimeout}
		if err := console.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
			local, err := client.Local(ctx)
			if err != nil || key.In(local.Operators) {
				return err
			}
			return cli.SubmitRequest(ctx, client, model.Request{Kind: model.RequestAddOperator, Remote: model.RemoteRequest{Operator: key}})
		}); err != nil {
			cli.Say(c, "warning: cluster %s: %s; have one of its operators run `ferryman operators add %s`",
				render.PrintableLine(s.Name), render.PrintableLine(model.Brief(err.Error())), key)
		}
	}
	return cli.ExplainServer(err)
}
