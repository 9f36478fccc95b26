package main

import (
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/review"
	"ferryman/model"
)

func reviewCommand() *cobra.Command {
	var k console
	var o output
	c := &cobra.Command{Use: "review", Short: "Check whether the cluster is ready for production", Args: cobra.NoArgs,
		Long: `Check the cluster's health, failover mode, durability, votes, zones and backups, and name a
remedy for each risk. Host names are resolved on this host only, so run the command on each.

The command changes nothing, and exits with 1 if it finds a risk.`,
		RunE: func(c *cobra.Command, _ []string) error {
			findings := []review.Finding{}
			err := k.withReport(c, func(ctx context.Context, client *rpc.ControlClient, report model.Report) error {
				local, err := client.Local(ctx)
				findings = append(append(findings, review.Cluster(report)...), review.Names(ctx, report, local.Status.Name,
					func(ctx context.Context, name string) ([]netip.Addr, error) {
						return net.DefaultResolver.LookupNetIP(ctx, "ip", name)
					})...)
				return err
			})
			switch {
			case err != nil:
			case o.form != formTable:
				err = o.write(c.OutOrStdout(), findings)
			case len(findings) == 0:
				say(c, "no risks were found")
			default:
				for _, f := range findings {
					fmt.Fprintf(c.OutOrStdout(), "%-11s %s\n%11s remedy: %s\n", f.Topic, f.Risk, "", f.Remedy)
				}
			}
			if err == nil && len(findings) > 0 {
				return exitWith(exitFailed, nil)
			}
			return err
		}}
	k.flags(c)
	o.flags(c)
	return c
}
