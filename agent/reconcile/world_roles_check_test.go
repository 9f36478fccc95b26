package reconcile_test

import (
	"fmt"
	"slices"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/model"
)

// This file has the faults and the invariants of a world with roles.

func (w *world) blackoutRoles() {
	w.noteFault("power losses")
	for _, n := range w.nodes {
		if n.alive && !n.gone {
			w.powerOff(n)
			n.wakes = w.now.Add(w.upTo(40 * time.Second))
		}
	}
}

func (w *world) damageFiles(n *simNode) {
	if data := n.proc(tierData); data != nil && data.started && w.canSpare(n) {
		w.crashService(n, data, "crashes and damages its files")
		data.damaged = true
	}
}

func (w *world) requestLeave(n *simNode) {
	updating := w.state.Rollout.Open() && w.state.Rollout.Updates[n.id].Service != ""
	if n.up() && w.raftSurvives(n) && w.canSpare(n) && w.request(model.Request{Kind: model.RequestLeave, Node: n.name}) {
		if w.counts["hosts asked to leave"]++; updating {
			n.leftUpdate = w.now
		}
	}
}

// canSpare reports whether the database survives the permanent loss of n. It needs the last copy of
// each group, and the last management service, whose address the others know.
func (w *world) canSpare(n *simNode) bool {
	t := w.state.Topology
	for _, p := range n.procs {
		own, placed := t.Find(n.id, p.tier)
		if !placed || p.tier == tierSQL {
			continue
		}
		if !slices.ContainsFunc(t.OfRole(p.tier), func(o model.Placement) bool {
			peer := w.byID(o.Node)
			return peer != n && o.Group == own.Group && o.Runs() && peer.proc(p.tier).started && !peer.cut
		}) {
			return false
		}
	}
	return !w.proposing
}

// checkPlacedStop checks a stop that is about to take effect. The planner is not blamed for
// failures that occurred after it planned the stop.
func (w *world) checkPlacedStop(n *simNode, p *process, st model.Step) {
	if w.lastFall.After(st.Since) || w.lastTrouble.After(st.Since) {
		return
	}
	group := p.placement.Group
	switch {
	case p.tier == tierData && !p.started && w.now.Sub(p.advanced) < time.Second && p.advanced.Before(st.Since):
		w.violated("progress", "data service %d was stopped while its start made progress", p.placement.ID)
	case !p.started || !w.databaseUp():
	case p.tier == tierData && w.members()[group] == 1:
		w.violated("groups", "data service %d was stopped, the last member of group %s", p.placement.ID, group)
	case p.tier == tierData && !w.managed():
		w.violated("arbitrator", "data service %d was stopped while there was no arbitrator", p.placement.ID)
	}
	for _, o := range w.state.Topology.OfRole(tierData) {
		own, placed := w.state.Topology.Find(n.id, p.tier)
		q := w.byID(o.Node).proc(tierData)
		switch {
		case p.tier != tierData || !p.started || !placed || o.ID == own.ID || !o.Runs() || q.started:
		case w.restartsWith(p, o, st.Since):
			w.counts["stops in waves"]++
		case w.databaseUp():
			w.violated("groups", "data service %d was stopped while %d was not started", own.ID, o.ID)
		}
	}
}

// checkRoles checks what must hold of the topology at any time.
func (w *world) checkRoles() {
	t := w.state.Topology
	for _, group := range w.created {
		if !slices.ContainsFunc(t.OfRole(tierData), func(p model.Placement) bool {
			n := w.byID(p.Node)
			return p.Group == group && !n.gone && n.proc(tierData).hasData && !n.proc(tierData).damaged
		}) {
			w.violated("I2", "no service of the topology has the data of group %s", group)
		}
	}
	started := map[int]string{}
	w.each(tierData, func(n *simNode, p *process) {
		if other, twice := started[p.placement.ID]; twice && p.started {
			w.violated("topology", "%s and %s both serve as data service %d", other, n.name, p.placement.ID)
		} else if p.started {
			started[p.placement.ID] = n.name
		}
	})
}

// noteTopology counts replacements.
func (w *world) noteTopology(before model.State) {
	if w.state.Topology == before.Topology {
		return
	}
	for _, p := range w.state.Topology.Services {
		if old, existed := before.Topology.ByID(p.ID); existed && old.Node != p.Node {
			w.counts[p.Role+" services replaced"]++
		}
	}
}

// checkWrites checks that `ferryman status` reports the availability of writes correctly.
func (w *world) checkWrites() {
	writable := false
	w.each(tierSQL, func(_ *simNode, p *process) { writable = writable || p.started })
	writes := assess.Writes(model.Report{State: w.state, View: w.view})
	if writes.Status == model.WritesAvailable && !writable {
		w.violated("writes", "status says that %s accepts writes, but no service does", writes.On)
	}
	if writes.Code == "group-down" && w.databaseUp() {
		w.violated("writes", "status says %q, but the database is up", writes.Reason)
	}
}

// healRoles withdraws the parameters that cannot work.
func (w *world) healRoles() {
	for _, role := range []string{tierData, tierSQL} {
		if p := w.doc.Database.Roles[role].Parameters; p != nil && (*p)["p"] == badParameter {
			w.editRole(role, func(r *model.RoleSpec) { r.Parameters = nil })
			w.publish()
		}
	}
}

// setHostCount corrects the number of hosts, because those that were created offer the wrong roles.
func (w *world) setHostCount(count int) {
	w.dedicated, w.promised, w.doc.Nodes = false, nil, count
	w.publish()
}

// unsettledRoles returns how the services differ from the desired state, or "".
func (w *world) unsettledRoles(reverted bool) string {
	t, want := w.state.Topology, w.doc.Database.Target()
	if w.state.Accepted.Document.Generation != w.doc.Generation {
		return "the desired state has not been accepted"
	}
	for _, role := range tierOrder {
		if have, want := len(t.OfRole(role)), w.doc.Database.Roles[role].Count; have != want {
			return fmt.Sprintf("%d %s services, %d wanted", have, role, want)
		}
	}
	for _, n := range w.nodes {
		for _, p := range n.procs {
			own, placed := t.Find(n.id, p.tier)
			switch name := p.tier + " of " + n.name; {
			case placed != p.started || own.Stage != model.StageActive:
				return fmt.Sprintf("%s: placed %v, started %v, stage %q", name, placed, p.started, own.Stage)
			case !placed:
			case w.needs(n, p) != "":
				return name + " does not run the current configuration"
			case !reverted && p.launched.Version != want.For(p.tier).Version:
				return name + " runs " + p.launched.Version
			case !reverted && p.config.parameters[p.tier+"/p"] != want.Parameters[p.tier+"/p"]:
				return name + " runs other parameters"
			case p.tier == tierData && p.config.parameters[tierData+"/memory"] == "":
				return name + " runs without the parameter that fits the hosts"
			}
		}
	}
	if len(w.created) != len(t.Groups()) || w.unmoved > 0 {
		return "a group has not been created or has not received its data"
	}
	return ""
}
