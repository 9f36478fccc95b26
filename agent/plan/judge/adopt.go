package judge

import (
	"cmp"
	"fmt"
	"strings"

	"ferryman/agent/plan"
	"ferryman/model"
)

func checkAdoption(t *trial) error {
	err := CheckAdoptable(t.report, t.request.Node)
	if err == nil {
		_, err = plan.PreviewAdoption(t.report)
	}
	return err
}

// CheckAdoptable returns an error unless the node's agent sees a database that can be adopted.
// Adoption happens only once, so after a wrong one no database could be adopted or created.
func CheckAdoptable(r model.Report, node string) error {
	m, ok := r.State.Member(node)
	if !ok {
		return nil // the state machine rejects the request
	}
	refuse := func(reason string) error {
		return fmt.Errorf("cannot adopt the database of %s: %w", m.Name, refusal("%s", reason))
	}
	if host := r.View.Nodes[m.ID].Status.Host; host != nil && len(host.Problems) > 0 {
		return refuse(strings.Join(host.Problems, "; "))
	}
	reason := "the agent has not reported its status to the Raft leader yet"
	for _, s := range r.View.Nodes[m.ID].Status.Services {
		if a := s.LastKnown().Adoption; a != nil && len(a.Wrong) > 0 {
			return refuse(strings.Join(a.Wrong, "; "))
		}
		if s.LastKnown().Initialised {
			return nil
		}
		reason = cmp.Or(s.LastKnown().Reason, "the database is not initialized")
	}
	return refuse("the node's agent finds no database: " + reason)
}
