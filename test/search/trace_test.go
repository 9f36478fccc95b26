package search

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/model"
)

// An entry is the newest line of a trace. States share the lines before it.
type entry struct {
	previous *entry
	at       time.Duration
	weight   weight
	text     string
}

type weight int

const (
	minor weight = iota // several are printed on one line
	major
	injected
)

func (c *cluster) log(w weight, text string) { c.trace = &entry{c.trace, c.now.Sub(c.began), w, text} }

func (c *cluster) logStep(st *model.Step, err error) {
	text := string(st.Op) + " " + string(st.Node)
	if c.roles && st.Service != "" {
		text += "/" + st.Service
	}
	if st.Op == model.OpSwitch {
		text += " to " + st.Args.Version
	}
	if err != nil {
		text += " FAILS"
	}
	c.log(minor, text)
}

func (c *cluster) logEvents(events []model.Event) {
	for _, e := range events {
		switch e.Code {
		case model.EventRolloutHalted, model.EventRolloutRollingBack, model.EventRolloutSuperseded,
			model.EventRolloutFinished, model.EventNodeUpdateAbandoned, model.EventSwitchoverStarted,
			model.EventSwitchoverAborted, model.EventFailoverStarted, model.EventFailoverDecided,
			model.EventMajorRehearsed, model.EventMajorCommitted, model.EventMajorFinished,
			model.EventMajorUndone, model.EventReserveReleased:
			c.log(major, e.Text)
		}
	}
}

// A failure is a violated invariant. Only the first failure of each kind is printed.
type failure struct{ kind, detail string }

func (c *cluster) fail(kind, format string, args ...any) {
	if c.failure == nil {
		c.failure = &failure{kind, fmt.Sprintf(format, args...)}
	}
}

// failStalled distinguishes stalls by their wait codes.
func (c *cluster) failStalled(kind string) {
	var codes []string
	for _, w := range c.waits {
		if w.Code != "complete" {
			codes = append(codes, w.Code)
		}
	}
	slices.Sort(codes)
	c.fail(fmt.Sprint(kind, " ", slices.Compact(codes)), "%s", c.whyNotConverged())
}

// explain describes a failure, the path to it, and the final state.
func (c *cluster) explain(full bool) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s", c.failure.kind, c.failure.detail)
	var entries []*entry
	for e := c.trace; e != nil; e = e.previous {
		entries = append(entries, e)
	}
	repeats, last := map[string]int{}, major
	for _, e := range slices.Backward(entries) {
		gist := e.text[:min(len(e.text), 40)]
		switch repeats[gist]++; {
		case e.weight == injected:
			clear(repeats)
			fmt.Fprintf(&b, "\n%6.0fs >>> %s", e.at.Seconds(), e.text)
		case repeats[gist] > 3 && !full:
			if !strings.HasSuffix(b.String(), "...") {
				b.WriteString(" ...")
			}
			continue
		case e.weight == minor && last == minor && !full:
			b.WriteString(", " + e.text)
		default:
			fmt.Fprintf(&b, "\n%6.0fs %s", e.at.Seconds(), e.text)
		}
		last = e.weight
	}
	b.WriteString("\n  state:")
	for s := range c.all {
		fmt.Fprintf(&b, " %s (%s) %s;", s.name(), strings.TrimSpace(s.selected.Version+" "+s.setting(s.selected)), s.condition())
	}
	fmt.Fprintf(&b, " primary %q", c.state.Primary.Node)
	for _, w := range c.waits {
		fmt.Fprintf(&b, "\n  wait %s: %s", w.Code, w.Reason)
	}
	return b.String()
}

func (s *server) condition() string {
	switch {
	case s.writable:
		return "writable"
	case s.connected:
		return "connected"
	case s.running:
		return "disconnected"
	}
	return "down"
}
