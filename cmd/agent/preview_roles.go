package main

import (
	"fmt"
	"maps"
	"strings"

	"ferryman"
)

// roleEffects describes what going from before to after does to a database with a topology.
func roleEffects(before, after ferryman.State) (lines []string) {
	from, to := before.Desired(ferryman.PartDatabase).Target, after.Desired(ferryman.PartDatabase).Target
	var restarted []string
	for _, role := range after.Topology.Roles {
		spec := after.Accepted.Document.Database.Roles[role.Name]
		have, version := len(after.Topology.OfRole(role.Name)), to.For(role.Name).Version
		installs := version != "" && version != from.For(role.Name).Version
		if have > 0 && installs {
			lines = append(lines, fmt.Sprintf("the %s role will run version %s", role.Name, version))
		}
		if have > 0 && (installs || from.RestartGeneration != to.RestartGeneration) {
			restarted = append(restarted, role.Name)
			if role.Clients && have == 1 {
				lines = append(lines, "clients cannot connect while the only "+role.Name+" service restarts")
			}
		}
		switch change := fmt.Sprintf("the %s role will go from %d to %d services", role.Name, have, spec.Count); {
		case spec.Count == have:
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
		lines = append(lines, "parameters will be applied one service at a time, with a restart where one is required")
	}
	return lines
}
