package effect

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/model"
)

// compareNodes counts a member that is down, but no new one that has yet to get its data.
func (c *cluster) compareNodes() {
	have, want := len(c.databases), c.doc.Nodes
	cause := fmt.Sprintf("the cluster has %d nodes instead of %d", have, want)
	shrinking, obstacle := c.unlessBlocked("shrink", "leave", "vote", "swap", "replace", "only-service")
	switch {
	case have < want:
		patience, why, remedy := c.growth()
		c.add("nodes", "", patience, cause+why, remedy)
	case have > want:
		c.add("nodes", "", shrinking, cause+obstacle, "")
	}
	for _, id := range slices.Sorted(maps.Keys(c.State.Members)) {
		switch m := c.State.Members[id]; {
		case m.Witness || m.Lost:
		case m.Want == model.WantLeaving && c.isChanged("nodes"):
			c.add("nodes", id, shrinking, "the node has yet to leave"+obstacle, "")
		case m.Want == model.WantActive && m.Joined.After(c.State.Accepted.At) && c.isJoining(m):
			c.add("nodes", id, settling, "the new node's database is not ready", "")
		}
	}
}

// growth returns the patience for missing nodes, a clause that says why they are missing, and any
// remedy.
func (c *cluster) growth() (_ time.Duration, why, remedy string) {
	hosts, request := c.View.Hosts, c.State.HostRequest
	provisioner := cmp.Or(hosts.Provisioner, &model.ProvisionerStatus{})
	switch {
	case hosts.None || !hosts.Unmade.IsZero():
		return stuck, ", and no provisioner", "start agents on new hosts and let them join, or lower nodes"
	case provisioner.Failures >= maxFailures && hosts.Failed.After(c.State.Accepted.At):
		return stuck, ": " + cmp.Or(c.wait("provisioner"), provisioner.Problem), ""
	case request == nil || !request.Answered:
		return settling, ": " + cmp.Or(c.wait("host-limit", "provisioner", "backoff"), c.wait("hosts"), "no hosts have been requested"), ""
	case c.Time.Sub(latest(request.At, hosts.Stable)) > c.View.Limits.ProvisionTimeout.Std()-settling && hosts.Provisioner == nil:
		// Such a server reports no failures.
		return stuck, ": the requested hosts have not joined", "check the API server and their logs"
	}
	patience, obstacle := c.unlessBlocked("host-limit")
	return patience, cmp.Or(obstacle, ": "+cmp.Or(c.wait("provisioner"), c.wait("hosts"), "hosts have been requested")), ""
}

// unlessBlocked returns the patience for work without a deadline. If the planner waits with one of
// the codes, or is on hold, it also returns a clause that says so.
func (c *cluster) unlessBlocked(codes ...string) (time.Duration, string) {
	switch why := c.wait(append(codes, "frozen", "unmanaged")...); {
	case why == "":
		return working, ""
	case !c.isIdle(time.Time{}): // the obstacle may be a clone that is under way
		return working, ": " + why
	default:
		return settling, ": " + why
	}
}

// isJoining reports whether a member is not ready and, as far as the report shows, never was.
func (c *cluster) isJoining(m model.Member) bool {
	node := c.View.Nodes[m.ID]
	isRecent := c.Time.Sub(m.Joined) < c.View.Limits.ProvisionTimeout.Std() || hasWork(node) ||
		c.Time.Sub(c.active[m.ID].progress) < settling && c.State.Accepted.Changed != nil && c.isChanged("nodes")
	if !node.Reachable {
		return isRecent
	}
	svc, isCopy := node.Status.Service(c.State.Primary.Slot)
	if isCopy = isCopy && c.State.Primary.Epoch > 0 && m.ID != c.State.Primary.Node; isCopy && !svc.LastKnown().Initialised {
		return true
	}
	return isRecent && len(m.Services) > 0 && !c.State.Major.Open() &&
		(node.HealthySince.IsZero() || isCopy && !c.State.Settings(m.ID).Replicates(svc.LastKnown()))
}

func (c *cluster) compareRoles() {
	t := c.State.Topology
	if t == nil {
		return
	}
	patience, obstacle := c.unlessBlocked("missing-service", "redistribution", "colocation")
	if slices.ContainsFunc(c.gaps, func(g Gap) bool { return g.Key == "nodes" && !g.Stuck }) {
		patience = working // the new hosts may offer the services
	}
	has := func(match func(model.PlacementStage) bool) bool {
		return slices.ContainsFunc(t.Services, func(p model.Placement) bool { return match(p.Stage) })
	}
	switch {
	case has(func(s model.PlacementStage) bool { return s == model.StageRedistributing }):
		c.add("database.roles", "", patience, "the data are being redistributed"+obstacle, "")
	case has(func(s model.PlacementStage) bool { return s != model.StageActive }), slices.ContainsFunc(t.Roles, func(role model.RoleTraits) bool {
		spec := c.doc.Database.Roles[role.Name]
		return len(t.OfRole(role.Name)) != spec.Count || role.Grouped && t.Replicas > 0 && t.Replicas != spec.GroupSize()
	}):
		c.add("database.roles", "", patience, "services have yet to be added or removed"+obstacle, "")
	}
}

func (c *cluster) compareStopped() {
	switch s, refusal := c.State, c.wait("shutdown-refused"); {
	case s.WantsStop() && refusal != "":
		c.add("stopped", "", stuck, refusal, "")
	case s.WantsStop() && (s.Shutdown == nil || s.Shutdown.Phase != model.ShutdownStopped):
		c.add("stopped", "", working, "the databases are being stopped", "")
	case !s.WantsStop() && s.Shutdown != nil:
		c.add("stopped", "", working, "the databases are being started", "")
	}
}

func (c *cluster) comparePass() {
	const key = "hosts.generation"
	switch pass := c.State.Pass; {
	case pass == nil || pass.Generation != c.doc.Hosts.Generation:
	case pass.Aborted != "" && c.isChanged(key):
		c.add(key, "", stuck, "the pass did not complete: "+pass.Aborted, "run `ferryman hosts roll` to begin another")
	case pass.Open() && c.State.HostsHalt != nil:
		c.add(key, "", stuck, c.State.HostsHalt.String(), "")
	case pass.Open():
		patience, obstacle := c.unlessBlocked("hosts-not-enabled")
		c.add(key, "", patience, "the pass over the hosts has not finished"+obstacle, "see `ferryman hosts status`")
	}
}
