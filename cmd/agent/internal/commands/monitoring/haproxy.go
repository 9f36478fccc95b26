package monitoring

import (
	"context"
	"fmt"
	"math"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/clients"
	"ferryman/cmd/agent/internal/support/onhost"
	"ferryman/model"
)

func haproxyCommand() *cobra.Command {
	var k cli.Console
	var h clients.HAProxy
	c := &cobra.Command{Use: "haproxy", Short: "Print an HAProxy configuration for the cluster", Args: cobra.NoArgs,
		Long: `Print a configuration that sends clients to the primary on one port, and to the replicas on the
next. Every database host needs database.health_listen, with the same port.

If the desired state has dns.members, HAProxy follows that name without a reload. Otherwise the
configuration lists the current members.`,
		Example: `ferryman haproxy >haproxy.cfg`,
		RunE: func(c *cobra.Command, _ []string) error {
			if h.Port == 0 || h.Port == math.MaxUint16 {
				return cli.Usage("--port %d: expected 1 to 65534", h.Port)
			}
			if h.Poolers && h.Port >= math.MaxUint16-1 {
				return cli.Usage("--port %d: expected at most 65533 with --poolers", h.Port)
			}
			if h.CheckPort == 0 {
				if err := k.Call(c, func(ctx context.Context, client *rpc.ControlClient) (err error) {
					h.CheckPort, err = onhost.HealthPort.Call(ctx, &k, client, onhost.None{})
					return err
				}); err != nil {
					return err
				}
			}
			if h.CheckPort == 0 {
				return cli.Usage("this node has no database.health_listen; set it on every database host, or pass --check-port")
			}
			return k.WithReport(c, func(_ context.Context, _ *rpc.ControlClient, r model.Report) error {
				if r.State.Topology != nil {
					return fmt.Errorf("%w: this cluster has no single primary; its engine's guide has a configuration", model.ErrRefused)
				}
				if h.Poolers && !r.State.PoolerPolicy().Enabled {
					return fmt.Errorf("%w: the cluster has no poolers; set database.pooler.enabled, or omit --poolers", model.ErrRefused)
				}
				text, err := h.ConfigFor(r.State)
				if err == nil {
					_, err = fmt.Fprint(c.OutOrStdout(), text)
				}
				return err
			})
		}}
	k.AddFlags(c)
	c.Flags().StringVar(&h.Bind, "bind", "127.0.0.1", "`address` on which HAProxy listens; for TLS, add its name to database.tls.names")
	c.Flags().Uint16Var(&h.Port, "port", 5000, "port for the primary; the replicas get the next")
	c.Flags().BoolVar(&h.Poolers, "poolers", false, "also spread clients over the poolers, on the port after the replicas'")
	c.Flags().Uint16Var(&h.CheckPort, "check-port", 0, "port of the health checks (default: that of database.health_listen)")
	return c
}
