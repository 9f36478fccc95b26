package changes

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/internal/remote"
	"ferryman/internal/unattended"
)

func rotateAdminTokenCommand() *cobra.Command {
	var flags cli.ServerFlags
	c := &cobra.Command{Use: "admin-token", Short: "Replace the administrator's token of the api-server", Args: cobra.NoArgs,
		Long: `Give the api-server a new administrator's token, save it in your contexts, and print it as a login.
The old token stops working at once, so pipelines that use it need "ferryman context login" with
that file. Invited people and clusters are not affected. The output is not a recovery file; keep the
one that you have.`,
		Example: "ferryman rotate admin-token >token.json",
		RunE: func(c *cobra.Command, _ []string) error {
			to, server, err := openServer(c, &flags)
			if err != nil {
				return err
			}
			old, err := to.NewInvitation()
			if err != nil {
				return err
			}
			// The token is printed first, so that no interruption can lock the operator out.
			next := unattended.Login{Server: to.Server, CA: old.CA, Token: rand.Text() + rand.Text()}
			cli.ProtectOutput(c)
			if err := cli.WriteJSON(c.OutOrStdout(), next, "  "); err != nil {
				return err
			}
			err = putToken(c, server, remote.PathAdminToken, next.Token)
			if errors.Is(err, source.ErrUnauthorized) && tryLogin(c, next) == nil {
				err = nil // only the response to an earlier attempt was lost
			} else if source.HadNoEffect(err) {
				return cli.ExplainServer(err)
			}
			if err == nil {
				_, err = storeLogin(c, next)
			}
			if err != nil {
				return fmt.Errorf("the printed token may be in effect; save it with `ferryman context login`: %w", err)
			}
			cli.Say(c, "the new token is in use; pipelines need it for `ferryman context login`")
			return nil
		}}
	flags.AddFlags(c)
	flags.AddContextFlag(c)
	return c
}

func rotateViewerTokenCommand() *cobra.Command {
	var flags cli.ServerFlags
	c := &cobra.Command{Use: "viewer-token", Short: "Replace the viewers' token of the api-server", Args: cobra.NoArgs,
		Long: `Give the api-server a new token for viewers, and print it. The dashboard sessions and metrics scrapers
that use the old token stop working at once. Personal tokens are not affected.`,
		Example: "ferryman rotate viewer-token >viewer-token",
		RunE: func(c *cobra.Command, _ []string) error {
			_, server, err := openServer(c, &flags)
			if err != nil {
				return err
			}
			token := rand.Text() + rand.Text()
			if err := putToken(c, server, remote.PathViewerToken, token); err != nil {
				return cli.ExplainServer(err)
			}
			cli.Say(c, "the new token is in use; give it to your monitoring")
			cli.ProtectOutput(c)
			_, err = fmt.Fprintln(c.OutOrStdout(), token)
			return err
		}}
	flags.AddFlags(c)
	flags.AddContextFlag(c)
	return c
}

// openServer connects to the api-server, and checks that it accepts the administrator's token.
func openServer(c *cobra.Command, flags *cli.ServerFlags) (to contexts.Context, server *source.Client, err error) {
	if to, err = flags.Resolve(cli.DefaultContext()); err != nil {
		return to, nil, err
	} else if to.Server == "" {
		return to, nil, cli.Usage("--api-server is required, because there is no current context")
	}
	if server, err = source.NewClient(to.Remote()); err != nil {
		return to, nil, err
	}
	// Only the administrator may read this path. The caller's own request reports other failures.
	if err := server.Get(c.Context(), remote.PathViewerToken, nil, new(fleet.SignIn)); errors.Is(err, source.ErrUnauthorized) {
		return to, nil, explainRejection(to, err)
	}
	return to, server, nil
}

func putToken(c *cobra.Command, server *source.Client, path, token string) error {
	return retryWhileUnavailable(c, func(ctx context.Context) error {
		return server.Exchange(ctx, http.MethodPut, path, 0, fleet.SignIn{Token: token}, nil)
	})
}
