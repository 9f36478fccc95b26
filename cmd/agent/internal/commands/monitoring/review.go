package monitoring

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"ferryman/agent/rpc"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/clients"
	"ferryman/cmd/agent/internal/support/onhost"
	"ferryman/cmd/agent/internal/support/review"
	"ferryman/cmd/agent/internal/support/view"
	"ferryman/model"

	"github.com/spf13/cobra"
)

func reviewCommand() *cobra.Command {
	var v view.Viewer
	var ignored []string
	c := &cobra.Command{Use: "review", Short: "Check whether the cluster is ready for production", Args: cobra.NoArgs,
		Long: `Check the cluster's health, failover mode, durability, votes, zones, backups and TLS, and
whether the desired state is in effect. Name a remedy for each risk. Also say how a
verification, a restore and a reinit would copy the database, in what space and time.
Host names are resolved on one node only, so run the command on each.

The command changes nothing, and exits with 1 if it finds a risk.`,
		RunE: func(c *cobra.Command, _ []string) error {
			for _, topic := range ignored {
				if !slices.Contains(review.Topics, topic) {
					return cli.Usage("--ignore %q: expected one of %s", topic, strings.Join(review.Topics, ", "))
				}
			}
			report, findings, err := findRisks(c, &v)
			if err == nil {
				var more []review.Finding
				more, err = reviewServer(c, &v)
				findings = append(findings, more...)
			}
			findings = slices.DeleteFunc(findings, func(f review.Finding) bool { return slices.Contains(ignored, f.Topic) })
			if err == nil && v.Form == cli.FormTable {
				for _, line := range review.Recovery(report) {
					cli.Say(c, "%s", line)
				}
			}
			switch {
			case err != nil:
			case v.Form != cli.FormTable:
				err = v.Write(c.OutOrStdout(), append([]review.Finding{}, findings...))
			case len(findings) == 0:
				cli.Say(c, "no risks were found")
			default:
				for _, f := range findings {
					fmt.Fprintf(c.OutOrStdout(), "%-11s %s\n%11s remedy: %s\n", f.Topic, f.Risk, "", f.Remedy)
				}
			}
			if err == nil && len(findings) > 0 {
				return cli.Exit(cli.ExitFailed, nil)
			}
			return err
		}}
	v.AddFlags(c, false)
	c.Flags().StringSliceVar(&ignored, "ignore", nil, "`topics` whose risks you accept, such as tls or zones")
	return c
}

// reviewServer reports an api-server that has not been migrated, if the command works through one.
func reviewServer(c *cobra.Command, v *view.Viewer) (findings []review.Finding, err error) {
	problems, err := v.ServerProblems(c)
	for _, p := range problems {
		if p.Code == fleet.CodeSharedTokens {
			findings = append(findings, review.Finding{Topic: "source",
				Risk:   "invitations from before the upgrade contain the api-server's tokens, which give access to all clusters",
				Remedy: "have its administrator run `ferryman api-server enroll --login login.json`"})
		}
	}
	return findings, err
}

func findRisks(c *cobra.Command, v *view.Viewer) (report model.Report, findings []review.Finding, err error) {
	if v.IsReadOnly(c) {
		if report, err = v.StoredReport(c); err != nil {
			return report, nil, err
		}
		cli.Say(c, "host names and subnets are not checked, because that needs an operator's key")
		return report, review.Cluster(report), nil
	}
	err = v.WithReport(c, func(ctx context.Context, client *rpc.ControlClient, current model.Report) error {
		report = current
		local, err := client.Local(ctx)
		if err != nil {
			return err
		}
		names, err := onhost.ReviewNames.Call(ctx, &v.Console, client, onhost.Names{Members: report.State.Members, Self: local.Status.Name})
		if err != nil {
			return err
		}
		subnets, err := review.Subnets(report.State, func(addresses []string) (clients.Subnets, error) {
			return onhost.FindSubnets.Call(ctx, &v.Console, client, addresses)
		})
		findings = slices.Concat(review.Cluster(report), names, subnets)
		return err
	})
	return report, findings, err
}
