package preview

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"ferryman/model"
)

// roleEffects describes what going from before to after does to a database with a topology.
func roleEffects(before, after model.State) (lines []string) {
	from, to := before.Desired(model.PartDatabase).Target, after.Desired(model.PartDatabase).Target
	var restarted []string
	for _, role := range after.Topology.Roles {
		spec := after.Accepted.Document.Database.Roles[role.Name]
		have, version := len(after.Topology.OfRole(role.Name)), to.For(role.Name).Version
		installs := version != "" && version != from.For(role.Name).Version
		if running := before.Complete[model.PartDatabase].Target.For(role.Name).Version; have > 0 &&
			role.NoDowngrade && isOlder(version, running) {
			return []string{fmt.Sprintf("the rollout will be blocked, because the %s role cannot be downgraded "+
				"from version %s; set database.roles.%[1]s.version to keep that version", role.Name, running)}
		}
		if have > 0 && installs {
			lines = append(lines, fmt.Sprintf("the %s role will run version %s", role.Name, version))
		}
		if have > 0 && (installs || from.RestartGeneration != to.RestartGeneration) {
			restarted = append(restarted, role.Name)
		}
		changed := !maps.Equal(model.ParametersOf(from.Parameters, role.Name), model.ParametersOf(to.Parameters, role.Name))
		if role.Clients && have == 1 && (slices.Contains(restarted, role.Name) || changed || addsPeers(after)) {
			lines = append(lines, "clients cannot connect while the only "+role.Name+" service restarts")
		}
		switch change := fmt.Sprintf("the %s role will go from %d to %d services", role.Name, have, spec.Count); {
		case spec.Count == have:
		case role.Clients && spec.Count == 0:
			lines = append(lines, change+": its clients will no longer be able to connect")
		case role.Grouped && spec.GroupSize() == after.Topology.Replicas:
			lines = append(lines, change+": the existing services will be restarted in turn, and the data "+
				"redistributed; an added node group cannot be removed")
		default:
			lines = append(lines, change)
		}
	}
	if len(restarted) > 0 {
		lines = append(lines, "services will be restarted one at a time: "+strings.Join(restarted, ", then "))
	}
	if !maps.Equal(from.Parameters, to.Parameters) {
		lines = append(lines, "parameters will be applied one service at a time; some need a restart, and some "+
			"make each data node copy its data again")
	}
	if limit := after.Policy().MaxUnavailable; limit > 1 && !from.Equal(to) {
		lines = append(lines, fmt.Sprintf("as an exception, up to %d data nodes of different groups will "+
			"restart together (rollout.maxUnavailable)", limit))
	}
	return lines
}

// addsPeers reports whether s adds non-client services, which client services must restart to see.
func addsPeers(s model.State) bool {
	return slices.ContainsFunc(s.Topology.Roles, func(role model.RoleTraits) bool {
		return !role.Clients && s.Accepted.Document.Database.Roles[role.Name].Count > len(s.Topology.OfRole(role.Name))
	})
}

// isOlder reports whether a and b are versions such as 9.7.2, and a is the lower one.
func isOlder(a, b string) bool {
	var x, y [3]int
	_, errA := fmt.Sscanf(a, "%d.%d.%d", &x[0], &x[1], &x[2])
	_, errB := fmt.Sscanf(b, "%d.%d.%d", &y[0], &y[1], &y[2])
	return errA == nil && errB == nil && slices.Compare(x[:], y[:]) < 0
}
