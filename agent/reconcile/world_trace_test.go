package reconcile_test

import (
	"flag"
	"fmt"
	"slices"
)

var worldTrace = flag.Bool("world.trace", false, "in a replay, also log the leader's view and waits when they change")

// trace logs what the leader saw and what it waited for, where that differs from its last turn.
func (w *world) trace() {
	if !w.verbose || !*worldTrace {
		return
	}
	var lines []string
	for _, n := range w.nodes {
		v, known := w.view.Nodes[n.id]
		if known && !v.Reachable {
			lines = append(lines, "view "+n.name+": unreachable")
		}
		for _, svc := range v.Status.Services {
			in := svc.Instance
			lines = append(lines, fmt.Sprintf("view %s/%s: running=%t healthy=%t writable=%t %s@%d %s%s", n.name,
				svc.Slot, in.Running, in.Healthy, in.Writable, in.History, in.Position, in.Reason, in.Unobservable))
		}
	}
	for _, x := range w.decision.Waits {
		lines = append(lines, fmt.Sprintf("wait %s/%s: %s", x.Rule, x.Code, x.Reason))
	}
	for _, line := range lines {
		if !slices.Contains(w.traced, line) {
			w.log("  %s", line)
		}
	}
	w.traced = lines
}
