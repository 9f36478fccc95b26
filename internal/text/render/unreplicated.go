package render

import (
	"strings"

	"ferryman/model"
	"ferryman/upgrade"
)

// UnreplicatedWarnings says how the pending rollout treats data that only the primary has. If found
// is not empty, it is used instead of the primary's report.
func UnreplicatedWarnings(r model.Report, found ...string) []string {
	s := r.State
	primary, _ := r.View.Nodes[s.Primary.Node].Status.Service(s.Primary.Slot)
	if len(found) > 0 {
		primary.Instance.Unreplicated = found
	}
	part := s.Rollout.Part(model.PartDatabase)
	complete, known := s.Complete[model.PartDatabase]
	pending := s.Rollout.Open() && !part.Status.Done() && !part.From.Target.Equal(part.To.Target) ||
		s.Stale() && !complete.Target.Equal(s.Desired(model.PartDatabase).Target)
	lost := strings.Join(primary.Instance.Unreplicated, ", ")
	switch prefix := "if the rollout has to restart the primary " + s.NodeName(s.Primary.Node); {
	case !known || !pending || lost == "", s.Major.Undecided(), s.Converted(part):
		return nil
	case upgrade.RestartsInPlace(s.Policy(), primary):
		return []string{prefix + ", it will do so in place, and writes will be unavailable meanwhile, because " +
			"a switchover would lose " + lost + "; set rollout.primaryUpdate: switchover to accept that loss"}
	default:
		return []string{prefix + ", the switchover will lose " + lost + "; remove rollout.primaryUpdate to " +
			"restart it in place"}
	}
}
