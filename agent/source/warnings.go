package source

import (
	"fmt"
	"maps"
	"slices"

	"ferryman"
	"ferryman/internal/engine/builtin"
)

// Warnings describes the keys of a valid desired state that defeat each other. [Validate] must
// accept them, because an upgraded agent must not reject its cluster's desired state.
func Warnings(d ferryman.Document) []string {
	return append(durabilityWarnings(d.Database), deadlineWarnings(d.WithDefaults().Rollout)...)
}

func durabilityWarnings(db ferryman.Database) (warnings []string) {
	check := builtin.Get(db.Engine).CheckSynchronous
	if check == nil || db.Confirms() == 0 {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(db.Parameters)) {
		if err := check(name, db.Parameters[name]); err != nil {
			warnings = append(warnings, fmt.Sprintf("%v, or the nodes will refuse the rollout", err))
		}
	}
	return warnings
}

// deadlineWarnings reports time limits that another one cuts short. It ignores a default that is
// cut short, which is the purpose of lowering the other limit.
func deadlineWarnings(p ferryman.Policy) (warnings []string) {
	if p.StepDeadline > p.ProgressDeadline && p.StepDeadline != ferryman.DefaultStepDeadline {
		warnings = append(warnings, fmt.Sprintf("rollout.stepDeadline is %s, but a rollout fails after %s "+
			"without progress; raise rollout.progressDeadline above it", p.StepDeadline, p.ProgressDeadline))
	}
	if p.WriteBudget > p.SwitchoverTimeout && p.WriteBudget != ferryman.DefaultWriteBudget {
		warnings = append(warnings, fmt.Sprintf("rollout.writeBudget is %s, but a switchover is aborted "+
			"after %s; raise rollout.switchoverTimeout above it", p.WriteBudget, p.SwitchoverTimeout))
	}
	return warnings
}
