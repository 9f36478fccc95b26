package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/internal/text/render"
	"ferryman/model"
)

// requestCommand describes a command that submits a request and returns without waiting for its
// effect.
type requestCommand struct {
	kind  model.RequestKind
	use   string
	short string
	long  string
	args  cobra.PositionalArgs // none if nil
	lasts bool                 // the request can expire (--for)
	about func(*model.Request, []string)
	said  string
	// deferrable is set if the request is accepted during a freeze or a pause, but acts afterwards.
	deferrable bool
	// dry prints what the request would do; nil if the command has no --dry-run.
	dry func(io.Writer, model.Report, string) error
}

func (w requestCommand) command() *cobra.Command {
	var k console
	var r = model.Request{Kind: w.kind}
	var lasts time.Duration
	var dry bool
	c := &cobra.Command{Use: w.use, Short: w.short, Long: w.long, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if c.Flags().Changed("for") && lasts <= 0 {
				return usage("--for %s: must be positive", lasts)
			}
			r.For = model.Duration(lasts)
			if w.about != nil {
				w.about(&r, args)
			}
			if dry {
				return k.withReport(c, func(_ context.Context, _ *rpc.ControlClient, report model.Report) error {
					return w.dry(c.OutOrStdout(), report, r.Node)
				})
			}
			return k.call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				err := submitRequest(ctx, client, r)
				if err == nil {
					say(c, "%s", w.outcome(ctx, client))
				}
				return err
			})
		}}
	if w.args != nil {
		c.Args = w.args
	}
	k.flags(c)
	c.Flags().StringVar(&r.Reason, "reason", "", "reason for the request, shown in the list of events")
	if w.dry != nil {
		c.Flags().BoolVar(&dry, "dry-run", false, "show what would be done without changing anything")
	}
	if w.lasts {
		c.Flags().DurationVar(&lasts, "for", 0, "expire automatically after this time")
	}
	return c
}

// outcome says what the accepted request does. A freeze or a pause defers the work of a rollout.
func (w requestCommand) outcome(ctx context.Context, client *rpc.ControlClient) string {
	if !w.deferrable {
		return w.said
	}
	const deferred = "the request is recorded, but the rollout will not move on until you run "
	switch report, err := client.Report(ctx); {
	case err != nil: // the request has been accepted all the same
	case report.State.Unmanaged != nil:
		return deferred + "`ferryman resume`"
	case report.State.Frozen != nil:
		return deferred + "`ferryman unfreeze`"
	}
	return w.said
}

// submitRequest submits a request. After a timeout its outcome is unknown.
func submitRequest(ctx context.Context, client *rpc.ControlClient, r model.Request) error {
	err := client.Request(ctx, r)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("the request may or may not have been accepted; check `ferryman events`: %w", err)
	}
	return err
}

// agreed asks for confirmation on a terminal. Without a terminal it returns true.
func agreed(c *cobra.Command, question string) bool {
	if !isTerminal(c.InOrStdin()) {
		return true
	}
	fmt.Fprintf(c.ErrOrStderr(), "%s [y/N] ", question)
	var answer string
	_, _ = fmt.Fscanln(c.InOrStdin(), &answer) // no answer means no
	return strings.EqualFold(answer, "y") || strings.EqualFold(answer, "yes")
}

// confirm asks for a confirmation that only --yes can replace. Without a terminal it fails with
// advice.
func confirm(c *cobra.Command, question, advice string) error {
	switch {
	case !isTerminal(c.InOrStdin()):
		return usage("%s", advice)
	case !agreed(c, question):
		return errDeclined
	}
	return nil
}

// say prints a message to stderr; data go to stdout.
func say(c *cobra.Command, format string, args ...any) {
	fmt.Fprintln(c.ErrOrStderr(), render.Printable(fmt.Sprintf(format, args...)))
}
