// Package view shows the leader's report, once or continuously, from an agent or an api-server.
package view

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/internal/text/redact"
	"ferryman/model"
	"ferryman/render"

	"ferryman/agent/plan/assess"
	"ferryman/agent/plan/effect"
	"github.com/spf13/cobra"
)

const watchEvery = time.Second

// Page is a command's presentation of the leader's report.
type Page struct {
	Table func(io.Writer, model.Report, render.Options) error
	Data  func(model.Report) any
	// Done ends a watch, perhaps with an error; nil watches until interrupted.
	Done func(model.Report) (bool, error)
	// Unfinished, if set, says what had not happened when a watch with Done timed out.
	Unfinished func() string
	// Hopeless, if set, returns why a watch without a current report should end, or nil.
	Hopeless func() error
	// Log is set if a watch appends to its output instead of redrawing it. It reports whether there
	// is anything to append.
	Log func(model.Report) bool
	// Overview puts the age of an api-server's report above the table, not on standard error.
	Overview bool
	// Immediate is set if the command has something to show without a leader, and so waits for
	// none.
	Immediate bool
	// Events adds the events that an api-server has kept beyond those of the report.
	Events bool
}

// Viewer is a command that shows a page, once or continuously.
type Viewer struct {
	cli.Console
	cli.Output
	Watch bool
	// API replaces the agent if ReadsStored is true.
	API APIReader
}

// reporter returns the leader's report.
type reporter func(context.Context) (model.Report, error)

// AddFlags adds the flags of the connection, -o and, if watchable is set, --watch.
func (v *Viewer) AddFlags(c *cobra.Command, watchable bool) {
	v.Console.AddFlags(c)
	v.Output.AddFlags(c)
	if watchable {
		c.Flags().BoolVarP(&v.Watch, "watch", "w", false, "keep updating the output; --timeout then limits the total time")
	}
}

// ReadsStored reports whether the command shows an api-server's last report, because it names no
// key with which to ask an agent.
func (v *Viewer) ReadsStored(c *cobra.Command) bool {
	to, _ := v.Remote(c) // With reports the error
	return to != nil && to.KeyFile == "" && v.Node == ""
}

// Show shows the page.
func (v *Viewer) Show(c *cobra.Command, p Page) error {
	if v.ReadsStored(c) {
		return v.ShowStored(c, p)
	}
	if v.Watch {
		return v.With(c, func(client *rpc.ControlClient) error {
			client.AwaitLeader = !p.Immediate
			return v.follow(c, p, v.patientAtFirst(client))
		})
	}
	return v.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
		client.AwaitLeader = !p.Immediate
		r, err := WithoutSecrets(client.Report(ctx))
		if err != nil {
			return err
		}
		return v.Draw(c.OutOrStdout(), r, p)
	})
}

// patientAtFirst returns a reporter whose first call outlasts an election, because a watch ends if
// that call fails. It gives up before the watch times out, which would hide the cause.
func (v *Viewer) patientAtFirst(client *rpc.ControlClient) reporter {
	first := true
	return func(ctx context.Context) (model.Report, error) {
		r, err := client.ReportNow(ctx)
		if first && (errors.Is(err, model.ErrNotLeader) || errors.Is(err, model.ErrUnavailable)) {
			ctx, cancel := context.WithTimeout(ctx, v.Timeout/2)
			defer cancel()
			r, err = client.Report(ctx)
		}
		first = false
		return r, err
	}
}

// Draw writes the page once, in the format that -o selects.
func (v *Viewer) Draw(w io.Writer, r model.Report, p Page) error {
	if v.Form == cli.FormTable {
		return p.Table(w, r, cli.RenderStyle(w))
	}
	return v.Write(w, p.Data(r))
}

// follow shows the page until the watch ends. On a terminal it redraws in place; otherwise it
// prints only after a change. A briefly unreachable agent does not end it.
func (v *Viewer) follow(c *cobra.Command, p Page, report reporter) error {
	out := c.OutOrStdout()
	live := cli.IsTerminal(out) && v.Form == cli.FormTable
	if p.Log != nil {
		live = false
	}
	ctx, cancel := context.WithCancel(c.Context())
	bounded := c.Flags().Changed("timeout")
	if bounded {
		ctx, cancel = context.WithTimeout(c.Context(), v.Timeout)
	}
	defer cancel()
	var last model.Report
	var failure error // of the latest request
	for first := true; ; {
		r, err := v.ask(ctx, report)
		switch {
		case ctx.Err() != nil:
		case err != nil && first && !errors.As(err, new(noCurrentReport)):
			return err
		case err != nil && p.Hopeless != nil && p.Hopeless() != nil:
			return p.Hopeless()
		case err != nil:
			if failure == nil || err.Error() != failure.Error() {
				cli.PrintError(c.ErrOrStderr(), fmt.Errorf("%w; still watching", err))
			}
			failure = err
		case live || p.Log != nil && p.Log(r) || p.Log == nil && (first || hasChanged(last, r)):
			if err := v.next(out, r, p, live, first); err != nil {
				return err
			}
			last = r
		}
		if err == nil {
			first, failure = false, nil
		}
		if err == nil && p.Done != nil {
			if over, err := p.Done(r); over {
				return err
			}
		}
		select {
		case <-ctx.Done():
			if failure != nil && v.API.URL != "" && c.Context().Err() == nil {
				return cli.Exitf(cli.ExitUnreachable, "gave up after %s: %w", v.Timeout, failure)
			}
			return v.interruptedResult(c, p)
		case <-time.After(watchEvery):
		}
	}
}

func (v *Viewer) ask(ctx context.Context, report reporter) (model.Report, error) {
	call, cancel := context.WithTimeout(ctx, cli.DefaultTimeout)
	defer cancel()
	return WithoutSecrets(report(call))
}

// WithoutSecrets redacts a report for display. The local agent does not redact its report, because
// `desired show` needs all of it. Older and custom api-servers do not redact theirs either.
func WithoutSecrets[T any](report T, err error) (T, error) {
	if err != nil {
		return report, err
	}
	return redact.Copy(report)
}

// interruptedResult returns the result of a watch that timed out or was interrupted.
func (v *Viewer) interruptedResult(c *cobra.Command, p Page) error {
	switch {
	case p.Done == nil:
		return nil // a watch without an end condition cannot fail
	case c.Context().Err() != nil:
		return cli.Exitf(cli.ExitFailed, "interrupted")
	}
	what := "the rollout did not finish"
	if p.Unfinished != nil {
		what = p.Unfinished()
	}
	return cli.Exitf(cli.ExitFailed, "%s within %s; see `ferryman rollout status`", what, v.Timeout)
}

// next draws the page again, over the previous one if live is set.
func (v *Viewer) next(w io.Writer, r model.Report, p Page, live, first bool) error {
	if live {
		var screen bytes.Buffer
		screen.WriteString("\x1b[H\x1b[2J") // drawn at once, so that it does not flicker
		if err := p.Table(&screen, r, cli.RenderStyle(w)); err != nil {
			return err
		}
		_, err := w.Write(screen.Bytes())
		return err
	}
	between := ""
	switch {
	case first:
	case v.Form == cli.FormYAML:
		between = "---\n"
	case v.Form == cli.FormTable && p.Log == nil:
		between = "\n"
	}
	if _, err := io.WriteString(w, between); err != nil {
		return err
	}
	return v.Draw(w, r, p)
}

// hasChanged reports whether two reports differ in more than their times and positions.
func hasChanged(old, now model.Report) bool { return digest(old) != digest(now) }

// digest summarizes the report, omitting ages and replication positions. It is deterministic
// because fmt prints maps in sorted order.
func digest(r model.Report) string {
	var open []uint64
	for _, s := range r.State.Steps {
		if s.Open() {
			open = append(open, s.ID)
		}
	}
	var waits []string
	for _, w := range r.Decision.Waits {
		waits = append(waits, w.Code, string(w.Node))
	}
	var gaps []string
	for _, g := range effect.Gaps(r) {
		gaps = append(gaps, g.Key, g.Node)
	}
	nodes := map[model.NodeID][2]bool{}
	for id, n := range r.View.Nodes {
		nodes[id] = [2]bool{n.Reachable, n.CaughtUp}
	}
	var phase model.MajorPhase
	if m := r.State.Major; m != nil {
		phase = m.Phase
	}
	return fmt.Sprint(assess.Writes(r).Code, r.State.LastEvent, phase, r.View.Self, r.View.Raft, open, waits, nodes, gaps)
}
