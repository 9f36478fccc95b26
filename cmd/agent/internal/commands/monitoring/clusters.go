package monitoring

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/view"
	"ferryman/render"

	"github.com/spf13/cobra"
)

func clustersCommand() *cobra.Command {
	var server view.APIReader
	var flags cli.ServerFlags
	var out cli.Output
	var timeout time.Duration
	var failOn string
	c := &cobra.Command{Use: "clusters [CLUSTER...]", Short: "List the clusters of an api-server, the most urgent first",
		Long: "List your clusters on an api-server, or the named ones. The health is critical, stale\n" +
			"(no recent status), warning, busy or ok, and the list is in that order. Administrators\n" +
			"and the viewers' token see all clusters.\n\nWith --fail-on, the command exits with 1 if a listed " +
			"cluster has that health or a more\nurgent one.",
		Example: "ferryman clusters --api-server https://api.example.com:7480 --token-file viewer-token",
		Args:    cobra.ArbitraryArgs,
		RunE: func(c *cobra.Command, names []string) error {
			limit := slices.Index(fleet.Healths[:], fleet.Health(failOn))
			to, err := flags.Resolve(cli.DefaultContext())
			switch {
			case err != nil:
				return err
			case to.Server == "":
				return cli.Usage("--api-server is required, unless `ferryman context add` has saved one")
			case c.Flags().Changed("fail-on") && (limit < 0 || fleet.Health(failOn) == fleet.HealthOK):
				return cli.Usage("--fail-on %s: must be critical, stale, warning or busy", failOn)
			}
			if err := server.Connect(to, timeout); err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(c.Context(), timeout)
			defer cancel()
			f, err := server.List(ctx, names)
			if err != nil {
				return err
			}
			for _, p := range f.Problems {
				cli.Say(c, "api-server: %s", render.PrintableLine(p.Text))
			}
			if out.Form == cli.FormTable {
				err = printFleet(c.OutOrStdout(), f, len(names) > 0)
			} else {
				err = out.Write(c.OutOrStdout(), f)
			}
			var failing []string
			for _, s := range f.Clusters {
				if s.Rank <= limit {
					failing = append(failing, fmt.Sprintf("%s (%s)", s.Name, s.Health))
				}
			}
			if err == nil && len(failing) > 0 {
				err = cli.Exitf(cli.ExitFailed, "--fail-on %s: %s", failOn, strings.Join(failing, ", "))
			}
			return err
		}}
	flags.AddFlags(c)
	flags.AddContextFlag(c)
	out.AddFlags(c)
	c.Flags().DurationVar(&timeout, "timeout", cli.DefaultTimeout, "how long to wait for a response")
	c.Flags().StringVar(&failOn, "fail-on", "", "exit with status 1 if a cluster has this health or "+
		"worse: critical, stale, warning or busy")
	return c
}

// printFleet prints each cluster with its most urgent problem, or with all of them.
func printFleet(w io.Writer, f fleet.Fleet, allProblems bool) error {
	ago := func(t time.Time) string {
		switch d := f.Time.Sub(t); {
		case t.IsZero():
			return "never"
		case d < 2*time.Minute:
			return fmt.Sprintf("%.0fs ago", max(0, d.Seconds()))
		case d < 2*time.Hour:
			return fmt.Sprintf("%.0fm ago", d.Minutes())
		default:
			return fmt.Sprintf("%.0fh ago", d.Hours())
		}
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "CLUSTER\tHEALTH\tWRITES\tDATABASE\tNODES\tROLLOUT\tBACKUP\tREPORTED\tATTENTION")
	for _, s := range f.Clusters {
		var nodes, rollout, backup, attention string
		if s.Nodes > 0 {
			nodes, rollout = fmt.Sprintf("%d/%d", s.HealthyNodes, s.Nodes), s.Rollout.String()
		}
		if s.Backup != nil {
			backup = ago(s.Backup.Last)
		}
		if n := len(s.Problems); n > 0 {
			if attention = s.Problems[0].Text; n > 1 && !allProblems {
				attention += fmt.Sprintf(" (and %d more)", n-1)
			}
		}
		row := []string{s.Name, string(s.Health), string(s.Writes.Status),
			strings.TrimSpace(s.Engine + " " + strings.Join(s.Versions, ",")), nodes, rollout, backup,
			ago(s.Reported), attention}
		for i, cell := range row {
			row[i] = cmp.Or(render.PrintableLine(cell), "-")
		}
		fmt.Fprintln(t, strings.Join(row, "\t"))
		for i := 1; allProblems && i < len(s.Problems); i++ {
			fmt.Fprintln(t, strings.Repeat("\t", len(row)-1)+render.PrintableLine(s.Problems[i].Text))
		}
	}
	return t.Flush()
}
