package assess

import (
	"cmp"
	"slices"
	"strings"

	"ferryman/model"
)

// isOut reports whether a placed service is known not to serve: it is stopped or starting, or its
// agent is unreachable and the database has lost contact with it too.
func isOut(r model.Report, p model.Placement) bool {
	if svc, ok := r.View.Observed(p); ok {
		in := svc.LastKnown()
		return !svc.Up() && !in.Running || !in.Healthy && in.Work != nil
	}
	connected, known := r.View.Connected(r.State.Topology, p.ID)
	return known && !connected
}

// writesOnTopology assesses write availability for a database with roles. Writes need every node
// group to be up, and at least one service that clients connect to.
func writesOnTopology(r model.Report) model.Writes {
	t := r.State.Topology
	for _, group := range t.Groups() {
		if slices.ContainsFunc(group, func(p model.Placement) bool { return !isOut(r, p) }) {
			continue
		}
		if !t.Created {
			return writesUnavailable("starting", "the database is starting for the first time")
		}
		var hosts []string
		for _, p := range group {
			hosts = append(hosts, p.Host)
		}
		return writesUnavailable("group-down", "no member of node group %s is up (%s)",
			group[0].Group, strings.Join(hosts, ", "))
	}
	clients := slices.DeleteFunc(slices.Clone(t.Services), func(p model.Placement) bool {
		role, _ := model.FindRole(t.Roles, p.Role)
		return !role.Clients || p.Stage == model.StageAnnounced
	})
	if len(clients) == 0 {
		return writesOnGroups(r)
	}
	var names []string
	var unknown, unavailable model.Writes
	for _, p := range clients {
		svc, observed := r.View.Observed(p)
		switch in := svc.LastKnown(); {
		case !observed && isOut(r, p):
			unavailable = writesUnavailable("no-server", "no %s node accepts writes; %s is down", p.Role, p.Host)
		case !observed:
			unknown = writesUnknown("unreachable", "the agent on %s node %s is unreachable", p.Role, p.Host)
		case in.Unobservable != "":
			unknown = writesUnknown("unobservable", "%s node %s is running, but its agent cannot query it: %s",
				p.Role, p.Host, in.Unobservable)
		case in.Running && in.Writable && in.CommitsStalled:
			unavailable = writesUnavailable("commits-stalled", "commits on %s node %s have stalled; "+
				"a data node may be unreachable or overloaded", p.Role, p.Host)
			if in.StalledFor > 0 {
				unavailable.Since = r.Time.Add(-in.StalledFor.Std())
			}
		case in.Running && in.Writable && in.Refuses == "" && in.ReadOnly == "" && in.Saturated != "":
			unknown = writesUnknown(model.CodeSaturated, "%s node %s serves only existing sessions: %s",
				p.Role, p.Host, in.Saturated)
		case in.Running && in.Writable && in.Refuses == "" && in.ReadOnly == "":
			names = append(names, p.Host)
		default:
			unavailable = writesUnavailable("no-server", "no %s node accepts writes; on %s: %s", p.Role, p.Host,
				cmp.Or(in.Refuses, in.ReadOnly, in.LastError, in.Reason, "the service is not running"))
		}
	}
	if len(names) == 0 {
		return cmp.Or(unknown, unavailable)
	}
	slices.Sort(names)
	return model.Writes{Status: model.WritesAvailable, On: strings.Join(slices.Compact(names), ", ")}
}

// writesOnGroups assesses a database whose clients connect directly to the members of its groups.
func writesOnGroups(r model.Report) model.Writes {
	var names []string
	for _, group := range r.State.Topology.Groups() {
		before := len(names)
		for _, p := range group {
			svc, ok := r.View.Observed(p)
			if ok && svc.LastKnown().Refuses != "" {
				return writesUnavailable("rejected", "%s rejects writes: %s", p.Host, svc.LastKnown().Refuses)
			}
			if ok && svc.LastKnown().Healthy {
				names = append(names, p.Host)
			}
		}
		if len(names) == before {
			return writesUnknown("unobservable", "no member of node group %s is known to be up", group[0].Group)
		}
	}
	slices.Sort(names)
	return model.Writes{Status: model.WritesAvailable, On: strings.Join(slices.Compact(names), ", ")}
}
