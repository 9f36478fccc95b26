package render

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"ferryman/model"
)

// hasRoles reports whether the cluster's engine places its services in a topology.
func (r report) hasRoles() bool {
	for _, v := range r.View.Nodes {
		if slices.ContainsFunc(v.Status.Services, func(s model.ServiceStatus) bool { return len(s.Traits.Roles) > 0 }) {
			return true
		}
	}
	return r.State.Topology != nil
}

// roleTables prints the services of the database, its arbitrator, and then the hosts.
func (r report) roleTables(p *page) {
	if t := r.State.Topology; t != nil {
		var rows [][]text
		for _, role := range t.Roles {
			placements := t.OfRole(role.Name)
			slices.SortStableFunc(placements, func(a, b model.Placement) int { return compareNames(a.Group, b.Group) })
			for _, placement := range placements {
				rows = append(rows, r.placementRow(placement))
			}
		}
		p.table("", []string{"ID", "ROLE", "GROUP", "NODE", "VERSION", "MEMORY", "STATE"}, rows)
		if slices.ContainsFunc(t.Roles, func(role model.RoleTraits) bool { return role.Arbitrates }) {
			p.line(text{"Arbitrator ", dim}, r.arbitrator())
		}
		if fitted := describeRoleDefaults(r.State); fitted != "" {
			p.line(text{"Fitted to the hosts ", dim}, text{s: fitted})
		}
		p.line()
	}
	var rows [][]text
	for _, m := range r.members() {
		v := r.View.Nodes[m.ID]
		var unused []string
		for _, svc := range m.Services {
			if _, placed := r.State.Topology.Find(m.ID, svc.Slot); !placed {
				unused = append(unused, svc.Slot)
			}
		}
		state := r.nodeState(m, v)
		if state.style == green {
			state.s = "reachable" // the state of its services is shown above
		}
		rows = append(rows, []text{{m.Name, bold}, {s: orDash(m.Zone)}, {s: orDash(v.Status.Agent.Version)},
			r.raft(m.ID), {orDash(strings.Join(unused, ", ")), dim}, state})
	}
	p.table("", []string{"NODE", "ZONE", "AGENT", "RAFT", "SPARE", "STATE"}, rows)
}

func (r report) placementRow(p model.Placement) []text {
	s, observed := r.View.Observed(p)
	role, memory := text{s: p.Role}, "-"
	if observed && s.Instance.Writable {
		role.style = green
	}
	if d := nodeDetail(s); observed && d.MemoryTotal > 0 {
		memory = fmt.Sprintf("%d%% of %s", 100*d.MemoryUsed/d.MemoryTotal, d.MemoryTotal.Human())
	}
	return []text{{s: fmt.Sprint(p.ID)}, role, {s: orDash(p.Group)}, {p.Host, bold},
		{s: orDash(s.Instance.Version)}, {s: memory}, r.placementState(p)}
}

func nodeDetail(s model.ServiceStatus) model.NodeDetail {
	if d := s.Instance.Detail; d != nil && d.Node != nil {
		return *d.Node
	}
	return model.NodeDetail{}
}

var stageNotes = map[model.PlacementStage]string{
	model.StageJoining:        "its node group has not been created yet",
	model.StageRedistributing: "its node group is receiving data",
	model.StageLeaving:        "being removed",
}

func (r report) placementState(p model.Placement) text {
	s, observed := r.View.Observed(p)
	_, member := r.State.Members[p.Node]
	switch connected, known := r.View.Connected(r.State.Topology, p.ID); {
	case p.Stage == model.StageAnnounced:
		return text{"will be started once the other services have loaded the new cluster configuration", amber}
	case !observed && connected:
		return text{"connected to the database, but its agent is unreachable", amber}
	case !member:
		return text{"its node has left the cluster", red}
	case !observed && known:
		return text{"down, and its agent is unreachable", red}
	case !observed:
		return text{"unknown, because its agent is unreachable", amber}
	}
	s.Spare = false
	state := r.serviceState(r.View.Nodes[p.Node], s)
	note := func(what string) {
		if state.s += "; " + what; state.style == green {
			state.style = amber
		}
	}
	if phase := nodeDetail(s).StartPhase; phase != nil && !strings.Contains(state.s, "phase") {
		note(fmt.Sprintf("start phase %d", *phase))
	}
	if m := s.Instance.Membership; m != nil && m.Needs != "" && s.Instance.Running {
		note(because("needs a "+strings.Replace(string(m.Needs), "configure", "reload", 1), m.Why))
	}
	if in := s.Instance; in.Healthy && !in.Writable && in.Reason != "" {
		note(in.Reason)
	}
	if what := stageNotes[p.Stage]; what != "" {
		note(what)
	}
	return state
}

// arbitrator describes the arbitrator that the running services report.
func (r report) arbitrator() text {
	t, answer := r.State.Topology, text{"unknown", amber}
	for _, p := range t.Services {
		s, observed := r.View.Observed(p)
		switch id := nodeDetail(s).Arbitrator; {
		case !observed || !s.Instance.Running || id == nil:
		case *id == 0:
			return text{"none: the failure of a data node can stop the database", red}
		default:
			answer = text{s: fmt.Sprintf("node %d", *id)}
			if holder, placed := t.ByID(*id); placed {
				answer.s = fmt.Sprintf("%s node %d on %s", holder.Role, holder.ID, holder.Host)
			}
		}
	}
	return answer
}

// topologyWarnings returns the weaknesses of a topology.
func topologyWarnings(t *model.Topology) (warnings []string) {
	if host := t.CriticalHost(); host != "" {
		warnings = append(warnings, host+
			" runs the only arbitrator and a member of every node group, so its loss "+
			"would stop the database; run the arbitrator on a host without data nodes")
	}
	for _, group := range t.Groups() {
		if !slices.ContainsFunc(group, func(p model.Placement) bool { return p.Node != group[0].Node }) {
			warnings = append(warnings, fmt.Sprintf("node group %s exists only on %s, so the loss of that host "+
				"would lose data", group[0].Group, group[0].Host))
		}
	}
	return warnings
}

// DowngradeWarnings says which roles could not be rolled back after an update from the last
// complete version to the desired one.
func DowngradeWarnings(s model.State) (warnings []string) {
	from, known := s.Complete[model.PartDatabase]
	if s.Topology == nil || !known {
		return nil
	}
	to := s.Desired(model.PartDatabase).Target
	for _, role := range model.Irreversible(s.Topology.Roles, from.Target, to) {
		if len(s.Topology.OfRole(role)) > 0 {
			warnings = append(warnings, fmt.Sprintf("the %s role cannot be downgraded: once one of its services has "+
				"run version %s, a failed rollout halts instead of rolling back; take a backup first",
				role, to.For(role).Version))
		}
	}
	return warnings
}

// TopologyAdoption prints how the cluster would adopt the services of an existing database.
func TopologyAdoption(w io.Writer, rep model.Report, t *model.Topology) error {
	p := newPage(w, Options{})
	p.printf("Adoption will manage these services under their current node IDs, without restarting them:")
	var rows [][]text
	var changes []string
	for _, placement := range t.Services {
		s, _ := rep.View.Observed(placement)
		rows = append(rows, []text{{s: fmt.Sprint(placement.ID)}, {s: placement.Role}, {s: orDash(placement.Group)},
			{s: placement.Host}, {s: placement.Address}, {s: cmp.Or(s.Instance.Version, "stopped")}})
		if a := s.Instance.Adoption; a != nil {
			for _, change := range a.Changes {
				changes = append(changes, fmt.Sprintf("node %d: %s", placement.ID, change))
			}
		}
	}
	p.table("  ", []string{"ID", "ROLE", "GROUP", "NODE", "ADDRESS", "VERSION"}, rows)
	if version := rep.State.Desired(model.PartDatabase).Target.Version; version != "" {
		changes = append(changes, "database.version is set, so a rollout will then restart the services in turn "+
			"with release "+version)
	}
	if len(changes) > 0 {
		p.printf("Changes:\n  - %s", strings.Join(changes, "\n  - "))
	}
	if warnings := topologyWarnings(t); len(warnings) > 0 {
		p.printf("Warnings:\n  - %s", strings.Join(warnings, "\n  - "))
	}
	return p.err
}

// placedName returns the name of a node, followed by that of the service if there is a topology.
func (r report) placedName(node model.NodeID, slot string) string {
	if r.State.Topology == nil || slot == "" {
		return r.name(node)
	}
	return r.name(node) + "/" + slot
}

// describeRoleDefaults lists the parameters that Ferryman has chosen, or returns "".
func describeRoleDefaults(s model.State) string {
	var parts []string
	for _, role := range s.Topology.Roles {
		var settings []string
		for name, value := range model.ParametersOf(s.RoleDefaultsInEffect(), role.Name) {
			settings = append(settings, name+"="+value)
		}
		if slices.Sort(settings); len(settings) > 0 {
			parts = append(parts, role.Name+": "+strings.Join(settings, " "))
		}
	}
	return strings.Join(parts, "; ")
}
