package effect

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"ferryman/model"
	"ferryman/upgrade"
)

// compareGoals checks the keys that a rollout takes to each node. A node's report counts only once
// the rollout is complete, because it may still be rolled back.
func (c *cluster) compareGoals() {
	s := c.State
	for _, part := range model.Parts {
		goal, progress := s.Desired(part), s.Rollout.Part(part)
		switch {
		case s.Rollout == nil:
		case s.Stale() || progress.Status != model.PartComplete:
			c.compareUnfinished(part, goal, progress)
		case part == model.PartAgents:
			c.compareAgents(goal.Target)
		default:
			c.compareDatabases(goal)
		}
	}
	for _, m := range c.databases {
		for _, svc := range c.serving(m) {
			overridden := svc.LastKnown().Overridden
			for _, warning := range slices.Sorted(maps.Keys(overridden)) {
				c.add(overridden[warning], m.ID, settling, warning, "")
			}
		}
	}
}

func (c *cluster) compareUnfinished(part model.Part, goal model.Goal, progress model.PartProgress) {
	patience, cause, remedy, node := working, "the rollout has not finished", "see `ferryman rollout status`", model.NodeID("")
	failed := progress.Status == model.PartHalted || progress.Status == model.PartReverted
	if failed && !c.State.Stale() {
		patience, cause = stuck, "the rollout has failed: "+progress.Reason
	}
	keys := goalKeys(part, c.State.Complete[part], goal)
	// The rollout waits for a lost node without limit, even if it has nothing to change.
	for _, w := range c.Decision.Waits {
		m := c.State.Members[w.Node]
		needed := (part == model.PartAgents || !m.Witness) && (len(keys) > 0 ||
			part == model.PartDatabase && !(upgrade.Node{Member: m, View: c.View.Nodes[w.Node]}).At(part, goal.Target))
		if (w.Code == "dead" || w.Code == "agent-lost") && needed && progress.Status == model.PartOpen && c.isIdle(progress.Progress) {
			patience, cause, remedy, node = stuck, w.Reason, "", w.Node
			keys = append(keys, "generation")[:max(1, len(keys))]
		}
	}
	for _, key := range keys {
		c.add(key, node, patience, cause, remedy).InRollout = true
	}
}

func (c *cluster) compareAgents(goal model.Target) {
	goal.RestartGeneration = 0 // a later node need not restart
	for _, id := range slices.Sorted(maps.Keys(c.State.Members)) {
		n := upgrade.Node{Member: c.State.Members[id], View: c.View.Nodes[id]}
		if n.View.Reachable && n.Member.Want == model.WantActive && !n.At(model.PartAgents, goal) {
			c.add("agent.version", id, settling, "its agent runs version "+n.View.Status.Agent.Version, "")
		}
	}
}

func (c *cluster) compareDatabases(goal model.Goal) {
	for _, m := range c.databases {
		for _, name := range goal.Packages { // a node that came later gets them from repair
			if installed, known := c.View.Nodes[m.ID].Status.Packages[name]; known && !installed {
				c.add("database.packages", m.ID, settling, name+" is not installed", "")
				break
			}
		}
		if host, _ := c.View.Hosts.Provisioner.Host(m.Name); host.Template != "" && host.Template != goal.Template {
			c.add("provisioning.template", m.ID, settling, fmt.Sprintf("its host has template %q", host.Template),
				"run `ferryman leave "+m.Name+"` to have it replaced")
		}
		for _, svc := range c.serving(m) {
			running, wanted := svc.Launched, goal.Target.For(svc.Tier)
			if running.Version = svc.LastKnown().Version; wanted.Version == "" || running.Version == "" {
				running.Version = wanted.Version
			}
			for _, key := range goalKeys(model.PartDatabase, model.Goal{Target: running}, model.Goal{Target: wanted}) {
				if svc.LastKnown().Initialised && len(svc.Traits.Roles) == 0 || key == "database.version" {
					c.add(key, m.ID, settling, "its database runs with another version or other settings",
						"run `ferryman restart` to roll them out again")
				}
			}
		}
	}
}

// goalKeys returns the keys in which two goals differ.
func goalKeys(part model.Part, from, to model.Goal) (keys []string) {
	block := map[model.Part]string{model.PartAgents: "agent", model.PartDatabase: "database"}[part]
	add := func(differs bool, key string) {
		if differs && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	add(from.Target.Version != to.Target.Version, block+".version")
	add(from.Target.RestartGeneration != to.Target.RestartGeneration, block+".restartGeneration")
	add(!maps.Equal(from.Target.Versions, to.Target.Versions), "database.roles")
	add(len(to.PackagesSince(from)) > 0, "database.packages")
	add(from.Template != to.Template, "provisioning.template")
	old, wanted := from.Target.Parameters, to.Target.Parameters
	for _, name := range slices.Concat(slices.Sorted(maps.Keys(wanted)), slices.Sorted(maps.Keys(old))) {
		key := map[string]string{model.ParameterAccess: "database.access", model.ParameterArchive: "backups"}[name]
		if strings.Contains(name, "/") {
			key = "database.roles"
		}
		add(old[name] != wanted[name], cmp.Or(key, "database.parameters"))
	}
	return keys
}
