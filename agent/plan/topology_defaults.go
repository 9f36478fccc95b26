package plan

import (
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
)

// roleDefaults returns the parameters that fit the smallest host of each role of a new database.
// Spares count too, because they are meant to replace those hosts.
func roleDefaults(c *facts.Cluster) map[string]string {
	defaults, sizes := map[string]string{}, map[string]uint64{}
	if c.State.Format < model.FormatRonDB {
		return defaults
	}
	parameters := c.State.Accepted.Document.Database.Target().Parameters
	fitted := map[[2]string]bool{}
	for _, s := range c.Unplaced {
		if len(s.Status.LastKnown().Fits) == 0 {
			continue
		}
		// Each service would count on the whole host, so the operator must divide it.
		hostRole := [2]string{string(s.Node), s.Role}
		if fitted[hostRole] {
			return map[string]string{}
		}
		fitted[hostRole] = true
		for _, fit := range s.Status.LastKnown().Fits {
			key := model.RoleParameter(s.Role, fit.Name)
			if size, seen := sizes[key]; (!seen || fit.Size < size) && fit.AppliesTo(model.ParametersOf(parameters, s.Role)) {
				defaults[key], sizes[key] = fit.Value, fit.Size
			}
		}
	}
	return defaults
}
