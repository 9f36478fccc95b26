package state

import (
	"slices"
	"time"

	"ferryman/agent/state/internal/major"
	"ferryman/agent/state/internal/txn"
	"ferryman/model"
	"ferryman/upgrade"
)

// joinMember adds a member or updates its record. A name can be reused only after its member has
// left or is lost.
func joinMember(tx *txn.Tx, m model.Member) error {
	if m.ID == "" || m.Name == "" || m.Address == "" {
		return txn.Refuse("a member needs an ID, a name and an address")
	}
	for _, o := range tx.State.Members {
		switch {
		case o.ID == m.ID || o.Lost:
		case o.Name == m.Name:
			return txn.Refuse("the name %s belongs to node %s at %s; choose another name, "+
				"or run `ferryman leave %s` if that node is permanently gone",
				m.Name, o.ID, o.Address, o.ID)
		case o.Address == m.Address:
			return txn.Refuse("the address %s belongs to %s", m.Address, o.Name)
		}
	}
	switch old, known := tx.State.Members[m.ID]; {
	case old.Want == model.WantLeaving:
		return txn.Refuse("%s is leaving (%s)", old.Name, old.Why)
	case known:
		m.Want, m.Maintenance, m.Joined, m.Crashed = old.Want, old.Maintenance, old.Joined, old.Crashed
		if m.Unreplicated = old.Unreplicated; old.IsTemporary() {
			m = m.AsTemporary()
		}
		tx.State.Members[m.ID] = m
		return nil
	case slices.Contains(tx.State.Departed, m.ID):
		return txn.Refuse("node %s was removed from this cluster; to rejoin as a new node, "+
			"move the agent's data directory away and restart the agent", m.ID)
	}
	m.Want, m.Maintenance, m.Lost, m.Why, m.Joined = model.WantActive, nil, false, "", tx.At
	tx.State.Members[m.ID] = m
	tx.State.Admitted = slices.DeleteFunc(slices.Clone(tx.State.Admitted), func(n model.Admission) bool {
		return slices.Contains(m.Keys, n.Key)
	})
	tx.Event("member", model.EventMemberJoined, m.ID, 0, false, "%s joined from %s", m.Name, m.Address)
	return nil
}

// makeTemporary makes a temporary host of a member that has never been given data.
func makeTemporary(tx *txn.Tx, id model.NodeID) error {
	m := tx.State.Members[id]
	used := slices.ContainsFunc(tx.State.Steps, func(st model.Step) bool { return st.Node == id && st.Service != "" })
	switch {
	case tx.State.Format < model.FormatInPlace:
		return txn.Refuse("an older agent in this cluster does not support temporary hosts")
	case len(m.Services) != 1 || m.Want != model.WantActive || id == tx.State.Primary.Node || used:
		return txn.Refuse("%s cannot become a temporary host, because it is not a new node", tx.Name(id))
	}
	tx.State.Members[id] = m.AsTemporary()
	tx.Event("member", model.EventMemberActive, id, 0, false, "%s is a temporary host for the verification of a backup", m.Name)
	return nil
}

// setWant changes a member's membership state.
func setWant(tx *txn.Tx, t model.Transition) error {
	m, ok := tx.State.Members[t.Node]
	switch {
	case !ok:
		return txn.Refuse("%s is not a member of the cluster", t.Node)
	case t.Want == model.WantLeaving:
		m.Maintenance, m.Why, m.Lost = nil, t.Reason, m.Lost || t.Lost
		m.KeptForCommits = !m.Lost && tx.State.Format >= model.FormatSafeDefaults
		if tx.State.Rollout.Open() {
			delete(tx.State.Rollout.Updates, t.Node)
		}
		if t.Lost {
			abandon(tx, t.Node, "the node was declared permanently lost")
		}
		if tx.State.Major.IsReserve(t.Node) {
			major.DropReserve(tx, "is leaving the cluster", true)
		}
	case m.Want == model.WantLeaving:
		return txn.Refuse("%s is leaving (%s)", m.Name, m.Why)
	case t.Want == model.WantActive && m.Want == t.Want && t.Lost: // a report of data loss
		tx.Emit(model.Event{Kind: "data", Code: model.EventDataLoss, Node: t.Node, Loss: t.Loss, Bad: true, Text: t.Reason})
		return nil
	case t.Want == model.WantActive:
		m.Maintenance = nil
	case t.Want != model.WantMaintenance:
		return txn.Refuse("unknown membership state %q", t.Want)
	case t.Maintenance == nil:
		return txn.Refuse("a request to put a node in maintenance needs an owner and an end time")
	default:
		m.Maintenance = txn.Cloned(t.Maintenance)
		if m.Maintenance.Began = tx.At; tx.State.Format < model.FormatKeys {
			m.Maintenance.Began = time.Time{} // older agents reject the field
		}
	}
	m.Want = t.Want
	tx.State.Members[t.Node] = m
	tx.Event("member", wanted[t.Want].code, t.Node, 0, t.Lost,
		"%s %s%s", m.Name, wanted[t.Want].text, upgrade.Detail(t.Reason))
	return nil
}

// requestLeave makes m leave. If it is leaving already, r can still add its consent.
func requestLeave(tx *txn.Tx, m model.Member, r model.Request) error {
	if m.Want != model.WantLeaving {
		err := setWant(tx, model.Transition{Node: m.ID, Want: model.WantLeaving, Reason: "requested by " + r.By + upgrade.Detail(r.Reason)})
		if err != nil {
			return err
		}
	}
	if m = tx.State.Members[m.ID]; r.Consents().Covers(model.CostBlockedCommits) || m.LeaveOnTerminate && r.By == m.Name {
		m.KeptForCommits = false
		tx.State.Members[m.ID] = m
	}
	return nil
}

// wanted describes the change to each membership state.
var wanted = map[model.Want]struct {
	code model.EventCode
	text string
}{
	model.WantActive:      {model.EventMemberActive, "is active again"},
	model.WantMaintenance: {model.EventMemberMaintenance, "is in maintenance"},
	model.WantLeaving:     {model.EventMemberLeaving, "is leaving the cluster"},
}

// abandon cancels the open steps of a node that will not respond. Steps that the leader runs itself
// continue.
func abandon(tx *txn.Tx, id model.NodeID, reason string) {
	tx.CancelSteps(reason, func(st model.Step) bool { return st.Node == id && !st.Op.ByLeader() })
}

// forgetMember removes a member that is leaving.
func forgetMember(tx *txn.Tx, id model.NodeID) error {
	m, ok := tx.State.Members[id]
	switch {
	case !ok:
		return txn.Refuse("%s is not a member of the cluster", id)
	case m.Want != model.WantLeaving:
		return txn.Refuse("%s has not been asked to leave", m.Name)
	case id == tx.State.Primary.Node:
		return txn.Refuse("%s is the primary", m.Name)
	}
	abandon(tx, id, "the node left")
	major.ForgetNode(tx, id)
	delete(tx.State.Members, id)
	delete(tx.State.Turns, id)
	recordDeparture(tx, m)
	tx.Emit(model.Event{Kind: "member", Code: model.EventMemberLeft, Node: id, NodeName: m.Name,
		Text: m.Name + " left the cluster: " + m.Why})
	return nil
}

// keepDeparted is the number of former members that the state retains.
const keepDeparted = 255

// recordDeparture bars the ID of a removed member, and lets its host join again as a new node.
func recordDeparture(tx *txn.Tx, m model.Member) {
	tx.State.Departed = append(txn.Newest(tx.State.Departed, keepDeparted), m.ID)
	for _, key := range m.AllKeys() {
		if _, out := tx.State.Outcast("", key); !out {
			recordAdmission(tx, model.Admission{Name: m.Name, Key: key, Signs: m.Signs})
		}
	}
}
