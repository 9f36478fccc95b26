package preview

import (
	"maps"
	"slices"
	"strings"

	"ferryman/model"
)

// HasFailedChange reports whether the last rollout of the databases was rolled back or halted.
func HasFailedChange(s model.State) bool {
	failed := []model.PartStatus{model.PartReverting, model.PartReverted, model.PartHalted}
	return !s.Stale() && slices.Contains(failed, s.Rollout.Part(model.PartDatabase).Status)
}

// repetitionWarnings names the parameters of a failed rollout that a new generation would apply
// again. They are unchanged in the desired state, so the list of changes does not show them.
func repetitionWarnings(before, after model.State) []string {
	if !HasFailedChange(before) || before.Accepted.Digest == after.Accepted.Digest {
		return nil
	}
	part, next := before.Rollout.Part(model.PartDatabase), after.Desired(model.PartDatabase).Target.Parameters
	deployed, failed := part.From.Target.Parameters, part.To.Target.Parameters
	names := slices.DeleteFunc(slices.AppendSeq(slices.Collect(maps.Keys(deployed)), maps.Keys(failed)), func(name string) bool {
		return failed[name] == deployed[name] || next[name] != failed[name]
	})
	if slices.Sort(names); len(names) == 0 || part.First {
		return nil
	}
	return []string{"the change of " + strings.Join(slices.Compact(names), ", ") + " was rolled back or halted, but is " +
		"still in the desired state and will be rolled out again; undo it too, unless you want that"}
}
