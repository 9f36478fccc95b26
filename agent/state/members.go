package state

import (
	"slices"
	"time"

	"ferryman/model"
	"ferryman/upgrade"
)

// join adds a member or updates its record. A name can be reused only after its member has left or
// is lost.
func (a *applier) join(m model.Member) error {
	if m.ID == "" || m.Name == "" || m.Address == "" {
		return refuse("a member needs an ID, a name and an address")
	}
	for _, o := range a.s.Members {
		switch {
		case o.ID == m.ID || o.Lost:
		case o.Name == m.Name:
			return refuse("the name %s belongs to node %s at %s; choose another name, "+
				"or run `ferryman leave %s` if that node is permanently gone",
				m.Name, o.ID, o.Address, o.ID)
		case o.Address == m.Address:
			return refuse("the address %s belongs to %s", m.Address, o.Name)
		}
	}
	switch old, known := a.s.Members[m.ID]; {
	case old.Want == model.WantLeaving:
		return refuse("%s is leaving (%s)", old.Name, old.Why)
	case known:
		m.Want, m.Maintenance, m.Joined = old.Want, old.Maintenance, old.Joined
		a.s.Members[m.ID] = m
		return nil
	case slices.Contains(a.s.Departed, m.ID):
		return refuse("node %s was removed from this cluster; to rejoin as a new node, "+
			"move the agent's data directory away and restart the agent", m.ID)
	}
	m.Want, m.Maintenance, m.Lost, m.Why, m.Joined = model.WantActive, nil, false, "", a.at
	a.s.Members[m.ID] = m
	a.s.Admitted = slices.DeleteFunc(slices.Clone(a.s.Admitted), func(n model.Admission) bool {
		return slices.Contains(m.Keys, n.Key)
	})
	a.event("member", model.EventMemberJoined, m.ID, 0, false, "%s joined from %s", m.Name, m.Address)
	return nil
}

// want changes a member's membership state.
func (a *applier) want(t model.Transition) error {
	m, ok := a.s.Members[t.Node]
	switch {
	case !ok:
		return refuse("%s is not a member of the cluster", t.Node)
	case t.Want == model.WantLeaving:
		m.Maintenance, m.Why, m.Lost = nil, t.Reason, m.Lost || t.Lost
		if a.s.Rollout.Open() {
			delete(a.s.Rollout.Passages, t.Node)
		}
		if t.Lost {
			a.abandon(t.Node, "the node was declared permanently lost")
		}
		if a.s.Major.IsReserve(t.Node) {
			a.dropReserve("is leaving the cluster", true)
		}
	case m.Want == model.WantLeaving:
		return refuse("%s is leaving (%s)", m.Name, m.Why)
	case t.Want == model.WantActive && m.Want == t.Want && t.Lost: // a report of data loss
		a.emit(model.Event{Kind: "data", Code: model.EventDataLoss, Node: t.Node, Loss: t.Loss, Bad: true, Text: t.Reason})
		return nil
	case t.Want == model.WantActive:
		m.Maintenance = nil
	case t.Want != model.WantMaintenance:
		return refuse("unknown membership state %q", t.Want)
	case t.Maintenance == nil:
		return refuse("a request to put a node in maintenance needs an owner and an end time")
	default:
		m.Maintenance = cloned(t.Maintenance)
		if m.Maintenance.Began = a.at; a.s.Format < model.FormatKeys {
			m.Maintenance.Began = time.Time{} // older agents reject the field
		}
	}
	m.Want = t.Want
	a.s.Members[t.Node] = m
	a.event("member", wanted[t.Want].code, t.Node, 0, t.Lost,
		"%s %s%s", m.Name, wanted[t.Want].text, upgrade.Detail(t.Reason))
	return nil
}

// wanted describes the change to each membership state.
var wanted = map[model.Want]phrase{
	model.WantActive:      {model.EventMemberActive, "is active again"},
	model.WantMaintenance: {model.EventMemberMaintenance, "is in maintenance"},
	model.WantLeaving:     {model.EventMemberLeaving, "is leaving the cluster"},
}

// abandon cancels the open steps of a node that will not respond. Steps that the leader runs itself
// continue.
func (a *applier) abandon(id model.NodeID, reason string) {
	a.cancelSteps(reason, func(st model.Step) bool { return st.Node == id && !st.Op.ByLeader() })
}

// forget removes a member that is leaving.
func (a *applier) forget(id model.NodeID) error {
	m, ok := a.s.Members[id]
	switch {
	case !ok:
		return refuse("%s is not a member of the cluster", id)
	case m.Want != model.WantLeaving:
		return refuse("%s has not been asked to leave", m.Name)
	case id == a.s.Primary.Node:
		return refuse("%s is the primary", m.Name)
	}
	a.abandon(id, "the node left")
	a.forgetMajorNode(id)
	delete(a.s.Members, id)
	a.recordDeparture(m)
	a.emit(model.Event{Kind: "member", Code: model.EventMemberLeft, Node: id, NodeName: m.Name,
		Text: m.Name + " left the cluster: " + m.Why})
	return nil
}

// recordDeparture bars the ID of a removed member, and lets its host join again as a new node.
func (a *applier) recordDeparture(m model.Member) {
	a.s.Departed = append(newest(a.s.Departed, keepDeparted), m.ID)
	for _, key := range m.AllKeys() {
		if _, out := a.s.Outcast("", key); !out {
			a.admitted(model.Admission{Name: m.Name, Key: key, Signs: m.Signs})
		}
	}
}

// otherMembers returns a copy of ids without node and without those that have left.
func (a *applier) otherMembers(ids []model.NodeID, node model.NodeID) []model.NodeID {
	return slices.DeleteFunc(slices.Clone(ids), func(id model.NodeID) bool { return id == node || a.s.Members[id].ID == "" })
}

func hasService(m model.Member, slot string) bool {
	return slices.ContainsFunc(m.Services, func(s model.Service) bool { return s.Slot == slot })
}
