package setup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"syscall"
	"time"

	"ferryman/agent"
	"ferryman/agent/config"
	"ferryman/agent/identity"
	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/host"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"

	"github.com/spf13/cobra"
	"golang.org/x/term"
)

func joinCommand() *cobra.Command {
	var path, tokenFile string
	var timeout time.Duration
	var again cli.Rerun
	c := &cobra.Command{Use: "join", Short: "Join this node to a cluster with a token",
		Long: `Obtain a certificate for this node, so that its agent can join the cluster. Create a
token with "ferryman certs token" on a member, and pass it on standard input or with
--token-file.

If agent.yaml sets join_token_file, the token is saved there and the agent uses it
at startup. Otherwise the command contacts the nodes listed under "join" and those
known to the api-server.`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 {
				return cli.Usage("join takes no argument, because a token on the command line is visible in ps " +
					"and the shell history; use --token-file or standard input")
			}
			return nil
		},
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := cli.LoadConfig(path)
			if err != nil {
				return err
			}
			if again.Asked() {
				cert, exists, err := ownCertificate(cfg.TLS.Dir, cfg.Node.Name)
				switch {
				case err != nil:
					return err
				case exists:
					return again.Done(c, "%s already has a certificate of cluster %s", cert.Node, cert.Cluster)
				case again.Check:
					return again.Pending(c, "use a join token to obtain a certificate for %s", cfg.Node.Name)
				}
			}
			if identity.Exists(cfg.TLS.Dir) {
				return fmt.Errorf("%w: %s already contains a certificate (see `ferryman certs show`); "+
					"start the agent, which joins automatically", model.ErrConflict, cfg.TLS.Dir)
			}
			// Root only saves the token: a certificate would end up in a directory owned by root.
			asRoot := cfg.JoinTokenFile != "" && os.Geteuid() == 0
			if err := host.CheckOwner(cfg.DataDir); err != nil && !asRoot {
				return err
			}
			text, err := readToken(c, tokenFile)
			if err != nil {
				return err
			}
			token, err := identity.ParseToken(text)
			if err != nil {
				return cli.InvalidInput(err)
			}
			if cfg.JoinTokenFile != "" {
				if err := keepToken(cfg.JoinTokenFile, token, path); err != nil {
					return err
				}
				cli.Say(c, "saved the token in %s; start the agent to join the cluster", cfg.JoinTokenFile)
				return nil
			}
			ctx, cancel := context.WithTimeout(c.Context(), timeout)
			defer cancel()
			addresses, err := membersToAsk(ctx, cfg)
			if err != nil {
				return err
			}
			if err := rpc.Enroll(ctx, cfg.TLS.Dir, cfg.Node.Name, token, addresses); err != nil {
				return err
			}
			cli.Say(c, "%s received its certificate; start the agent with `systemctl enable --now %s`",
				cfg.Node.Name, cli.AgentUnit(path))
			return nil
		}}
	cli.ConfigFlag(c, &path)
	again.AddFlags(c, "this node already has a certificate")
	c.Flags().StringVar(&tokenFile, "token-file", "", "file that contains the join token (default: standard input)")
	c.Flags().DurationVar(&timeout, "timeout", 30*time.Second, "how long to keep trying to reach the cluster")
	return c
}

const maxToken = 4 << 10

func readToken(c *cobra.Command, file string) (string, error) {
	if file != "" {
		f, err := os.Open(file)
		if err != nil {
			return "", fmt.Errorf("--token-file: %w", err)
		}
		defer f.Close()
		raw, err := io.ReadAll(io.LimitReader(f, maxToken))
		return string(raw), err
	}
	if in, ok := c.InOrStdin().(*os.File); ok && cli.IsTerminal(in) {
		fmt.Fprint(c.ErrOrStderr(), "Join token: ")
		raw, err := term.ReadPassword(int(in.Fd()))
		fmt.Fprintln(c.ErrOrStderr())
		return string(raw), err
	}
	raw, err := io.ReadAll(io.LimitReader(c.InOrStdin(), maxToken))
	if err == nil && len(raw) == 0 {
		return "", cli.Usage("no token on standard input; pipe it in, or use --token-file")
	}
	return string(raw), err
}

// keepToken saves the token for the agent. If root saves it, it is made readable by the group that
// owns the configuration, which is the agent's.
func keepToken(path string, token identity.Token, config string) error {
	mode, gid := fs.FileMode(0o600), -1
	if info, err := os.Stat(config); err == nil && os.Geteuid() == 0 {
		mode, gid = 0o640, int(info.Sys().(*syscall.Stat_t).Gid)
	}
	err := atomicfile.Write(path, []byte(token.Encode()+"\n"), mode, atomicfile.Owner(-1, gid))
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("join_token_file: %w; run `sudo ferryman join`", err)
	}
	if err != nil {
		return fmt.Errorf("join_token_file: %w", err)
	}
	return nil
}

// membersToAsk returns the addresses in `join` and those that the api-server lists.
func membersToAsk(ctx context.Context, cfg config.Config) ([]string, error) {
	addresses := append([]string{}, cfg.Join...)
	var failed error
	if cfg.Source.URL != "" {
		client, err := source.NewClient(agent.Remote(cfg.Source))
		if err != nil {
			return nil, err
		}
		hosts, err := client.CurrentHosts(ctx)
		failed = err
		_, port, _ := net.SplitHostPort(cfg.Node.Address)
		for _, h := range hosts {
			if _, _, err := net.SplitHostPort(h.Address); err != nil {
				h.Address = net.JoinHostPort(h.Address, port)
			}
			addresses = append(addresses, h.Address)
		}
	}
	if len(addresses) == 0 {
		return nil, errors.Join(fmt.Errorf("%w: no cluster address is configured; "+
			"set `join` in agent.yaml to the address of a member", model.ErrInvalid), failed)
	}
	return addresses, nil
}
