package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/internal/text/redact"
	"ferryman/internal/text/render"
	"ferryman/model"
)

// watchEvery is the refresh interval of --watch.
const watchEvery = time.Second

// page is a command's presentation of the leader's report.
type page struct {
	table func(io.Writer, model.Report, render.Options) error
	data  func(model.Report) any
	// done ends a watch, perhaps with an error; nil watches until interrupted.
	done func(model.Report) (bool, error)
	// unfinished, if set, says what had not happened when a watch with done timed out.
	unfinished func() string
	// hopeless, if set, returns why a watch without a current report should end, or nil.
	hopeless func() error
	// log is set if a watch appends to its output instead of redrawing it. It reports whether there
	// is anything to append.
	log func(model.Report) bool
	// overview puts the age of an api-server's report above the table, not on standard error.
	overview bool
	// events adds the events that an api-server has kept beyond those of the report.
	events bool
}

// viewer is a command that shows a page, once or continuously.
type viewer struct {
	console
	output
	watch bool
	// outside replaces the local agent, for commands that have its flags.
	outside apiReader
}

// reporter returns the leader's report.
type reporter func(context.Context) (model.Report, error)

func (v *viewer) flags(c *cobra.Command, watchable bool) {
	v.console.flags(c)
	v.output.flags(c)
	if watchable {
		c.Flags().BoolVarP(&v.watch, "watch", "w", false, "keep updating the output; --timeout then limits the total time")
	}
}

// show shows the page.
func (v *viewer) show(c *cobra.Command, p page) error {
	if v.outside.requested(c) {
		return v.outside.show(c, v, p)
	}
	if v.watch {
		return v.with(c, func(client *rpc.ControlClient) error { return v.follow(c, p, client.Report) })
	}
	return v.call(c, func(ctx context.Context, client *rpc.ControlClient) error {
		r, err := withoutSecrets(client.Report(ctx))
		if err != nil {
			return err
		}
		return v.draw(c.OutOrStdout(), r, p)
	})
}

func (v *viewer) draw(w io.Writer, r model.Report, p page) error {
	if v.form == formTable {
		return p.table(w, r, renderStyle(w))
	}
	return v.write(w, p.data(r))
}

// follow shows the page until the watch ends. On a terminal it redraws in place; otherwise it
// prints only after a change. A briefly unreachable agent does not end it.
func (v *viewer) follow(c *cobra.Command, p page, report reporter) error {
	out := c.OutOrStdout()
	live := isTerminal(out) && v.form == formTable
	if p.log != nil {
		live = false
	}
	ctx, cancel := context.WithCancel(c.Context())
	bounded := c.Flags().Changed("timeout")
	if bounded {
		ctx, cancel = context.WithTimeout(c.Context(), v.timeout)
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
		case err != nil && p.hopeless != nil && p.hopeless() != nil:
			return p.hopeless()
		case err != nil:
			if failure == nil || err.Error() != failure.Error() {
				printError(c.ErrOrStderr(), fmt.Errorf("%w; still watching", err))
			}
			failure = err
		case live || p.log != nil && p.log(r) || p.log == nil && (first || hasChanged(last, r)):
			if err := v.next(out, r, p, live, first); err != nil {
				return err
			}
			last = r
		}
		if err == nil {
			first, failure = false, nil
		}
		if err == nil && p.done != nil {
			if over, err := p.done(r); over {
				return err
			}
		}
		select {
		case <-ctx.Done():
			if failure != nil && v.outside.url != "" && c.Context().Err() == nil {
				return exitf(exitUnreachable, "gave up after %s: %w", v.timeout, failure)
			}
			return v.interruptedResult(c, p)
		case <-time.After(watchEvery):
		}
	}
}

func (v *viewer) ask(ctx context.Context, report reporter) (model.Report, error) {
	call, cancel := context.WithTimeout(ctx, defaultTimeout)
	defer cancel()
	return withoutSecrets(report(call))
}

// withoutSecrets redacts a report for display. The agent's is complete, for `desired show`, and so
// is that of an older or custom api-server.
func withoutSecrets[T any](report T, err error) (T, error) {
	if err != nil {
		return report, err
	}
	return redact.Copy(report)
}

// interruptedResult returns the result of a watch that timed out or was interrupted.
func (v *viewer) interruptedResult(c *cobra.Command, p page) error {
	switch {
	case p.done == nil:
		return nil // a watch without an end condition cannot fail
	case c.Context().Err() != nil:
		return exitf(exitFailed, "interrupted")
	}
	what := "the rollout did not finish"
	if p.unfinished != nil {
		what = p.unfinished()
	}
	return exitf(exitFailed, "%s within %s; see `ferryman rollout status`", what, v.timeout)
}

// next draws the page again, over the previous one if live is set.
func (v *viewer) next(w io.Writer, r model.Report, p page, live, first bool) error {
	if live {
		var screen bytes.Buffer
		screen.WriteString("\x1b[H\x1b[2J") // drawn at once, so that it does not flicker
		if err := p.table(&screen, r, renderStyle(w)); err != nil {
			return err
		}
		_, err := w.Write(screen.Bytes())
		return err
	}
	between := ""
	switch {
	case first:
	case v.form == formYAML:
		between = "---\n"
	case v.form == formTable && p.log == nil:
		between = "\n"
	}
	if _, err := io.WriteString(w, between); err != nil {
		return err
	}
	return v.draw(w, r, p)
}

// hasChanged reports whether two reports differ in more than their times and positions.
func hasChanged(old, now model.Report) bool { return digest(old) != digest(now) }

// digest summarizes the report, omitting ages and replication positions. It is deterministic
// because fmt prints maps in sorted order.
func digest(r model.Report) string {
	var open []uint64
	for _, s := range r.State.Ledger {
		if s.Open() {
			open = append(open, s.ID)
		}
	}
	var waits []string
	for _, w := range r.Decision.Waits {
		waits = append(waits, w.Code, string(w.Node))
	}
	nodes := map[model.NodeID][2]bool{}
	for id, n := range r.View.Nodes {
		nodes[id] = [2]bool{n.Reachable, n.CaughtUp}
	}
	var phase model.MajorPhase
	if m := r.State.Major; m != nil {
		phase = m.Phase
	}
	return fmt.Sprint(r.AssessWrites().Code, r.State.LastEvent, phase, r.View.Self, r.View.Raft, open, waits, nodes)
}
