package sandbox

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"
)

// summary prints the result of each scenario and the totals.
func (p *Session) summary(w io.Writer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)
	fmt.Fprintln(t, "SCENARIO\tRESULT\tDURATION\tLONGEST WRITE PAUSE")
	for _, r := range p.results {
		verdict := "ok"
		if r.err != nil {
			verdict = "FAILED"
		}
		fmt.Fprintf(t, "%s\t%s\t%.1fs\t%s\n", r.act.title, verdict, r.took.Seconds(), r.gap.Round(time.Millisecond))
	}
	for _, a := range p.acts()[len(p.results):] {
		fmt.Fprintf(t, "%s\tnot completed\t\t\n", a.title)
	}
	t.Flush()
	acked, _, _ := p.Writer.Seen("")
	fmt.Fprintf(w, "\nWrites: %d acknowledged, %d read back, %d lost\n", acked, p.Checked, len(p.Lost))
	for _, k := range p.Lost[:min(5, len(p.Lost))] {
		fmt.Fprintf(w, "  lost: %s\n", k)
	}
	if len(p.nodeTimes) > 0 {
		slices.Sort(p.nodeTimes)
		fmt.Fprintf(w, "Upgrade time per node: %s to %s\n",
			p.nodeTimes[0].Round(time.Millisecond), p.nodeTimes[len(p.nodeTimes)-1].Round(time.Millisecond))
	}
	fmt.Fprintf(w, "Total time: %.0fs\n", time.Since(p.began).Seconds())
	switch {
	case p.interrupted:
		fmt.Fprintln(w, "The demo was interrupted.")
	case p.broken():
		fmt.Fprintln(w, "The demo FAILED.")
	default:
		fmt.Fprintln(w, "All scenarios passed, and no acknowledged write was lost.")
	}
}
