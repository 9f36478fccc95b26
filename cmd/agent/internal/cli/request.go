package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"ferryman/agent/rpc"
	"ferryman/model"

	"github.com/spf13/cobra"
)

// RequestCommand describes a command that submits a request and returns without waiting for its
// effect.
type RequestCommand struct {
	Kind    model.RequestKind
	Use     string
	Short   string
	Long    string
	Args    cobra.PositionalArgs // none if nil
	Expires bool                 // the request can expire (--for)
	Fill    func(*model.Request, []string)
	Message string
	// Deferrable is set if a freeze or pause delays the request's effect instead of refusing it.
	Deferrable bool
	// HasCosts is set if the request can need the operator's consent.
	HasCosts bool
	// DryRun prints what the request would do; nil if the command has no --dry-run.
	DryRun func(io.Writer, model.Report, string) error
}

// Command returns the described command.
func (w RequestCommand) Command() *cobra.Command {
	var k Console
	var r = model.Request{Kind: w.Kind}
	var lasts time.Duration
	var dry bool
	var costs Costs
	c := &cobra.Command{Use: w.Use, Short: w.Short, Long: w.Long, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if c.Flags().Changed("for") && lasts <= 0 {
				return Usage("--for %s: must be positive", lasts)
			}
			r.For = model.Duration(lasts)
			if w.Fill != nil {
				w.Fill(&r, args)
			}
			if dry {
				return k.WithReport(c, func(_ context.Context, _ *rpc.ControlClient, report model.Report) error {
					return w.DryRun(c.OutOrStdout(), report, r.Node)
				})
			}
			if w.HasCosts {
				if err := k.WithReport(c, func(_ context.Context, _ *rpc.ControlClient, report model.Report) (err error) {
					r, err = costs.Confirm(c, report, r, Prompt{Question: "Go on?"})
					return err
				}); err != nil {
					return err
				}
			}
			return k.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				err := SubmitRequest(ctx, client, r)
				if err == nil {
					Say(c, "%s", w.Outcome(ctx, client))
				}
				return err
			})
		}}
	if w.Args != nil {
		c.Args = w.Args
	}
	k.AddFlags(c)
	c.Flags().StringVar(&r.Reason, "reason", "", "reason for the request, shown in the list of events")
	if w.DryRun != nil {
		c.Flags().BoolVar(&dry, "dry-run", false, "show what would be done without changing anything")
	}
	if w.HasCosts {
		costs.AddFlags(c, "do not ask for confirmation")
	}
	if w.Expires {
		c.Flags().DurationVar(&lasts, "for", 0, "expire automatically after this time")
	}
	return c
}

// Outcome describes the effect of the accepted request, including any delay by a freeze or pause.
func (w RequestCommand) Outcome(ctx context.Context, client *rpc.ControlClient) string {
	if !w.Deferrable {
		return w.Message
	}
	const deferred = "the request is recorded, but the rollout will not move on until you run "
	switch report, err := client.ReportNow(ctx); {
	case err != nil: // the request has been accepted all the same
	case report.State.Unmanaged != nil:
		return deferred + "`ferryman resume`"
	case report.State.Frozen != nil:
		return deferred + "`ferryman unfreeze`"
	}
	return w.Message
}

// SubmitRequest submits a request. After a timeout its outcome is unknown.
func SubmitRequest(ctx context.Context, client *rpc.ControlClient, r model.Request) error {
	err := client.Request(ctx, r)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("the request may or may not have been accepted; check `ferryman events`: %w", err)
	}
	return err
}

// Parent returns a command that only has subcommands. Unlike cobra's default, it fails on an
// unknown one.
func Parent(use, short string, commands ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: use, Short: short,
		Args: func(c *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			hint := fmt.Sprintf("`%s --help` lists the commands", c.CommandPath())
			if near := c.SuggestionsFor(args[0]); len(near) > 0 {
				best := max(0, slices.IndexFunc(near, func(name string) bool { return strings.HasPrefix(name, args[0]) }))
				hint = fmt.Sprintf("did you mean `%s %s`?", c.CommandPath(), near[best])
			}
			return Usage("unknown command %q; %s", args[0], hint)
		},
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() }}
	c.SuggestionsMinimumDistance = 2
	c.AddCommand(commands...)
	return c
}
