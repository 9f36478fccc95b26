package fleet

import (
	"fmt"

	"ferryman/model"
)

// Limits on the lengths of a report's lists, besides MaxEvents. Summaries and pages search one list
// for each entry of another, which would take quadratic time without these limits. An agent keeps
// 256 events and 1,024 finished steps, and manages up to 1,000 nodes.
const (
	maxSteps    = 5000
	maxNodes    = 2000
	maxServices = 4000
)

// CheckLimits returns an error if r is larger than any agent's report.
func CheckLimits(r model.Report) error {
	declared, observed, placed := 0, 0, 0
	for _, m := range r.State.Members {
		declared += len(m.Services)
	}
	for _, v := range r.View.Nodes {
		observed += len(v.Status.Services)
	}
	if t := r.State.Topology; t != nil {
		placed = max(len(t.Services), len(t.Roles))
	}
	for _, list := range []struct {
		what         string
		count, limit int
	}{
		{"events", len(r.State.Events), MaxEvents},
		{"steps", len(r.State.Ledger), maxSteps},
		{"waits", len(r.Decision.Waits), maxSteps},
		{"nodes", max(len(r.State.Members), len(r.View.Nodes)), maxNodes},
		{"services", max(declared, observed, placed), maxServices},
	} {
		if list.count > list.limit {
			return fmt.Errorf("it has %d %s; the limit is %d", list.count, list.what, list.limit)
		}
	}
	return nil
}
