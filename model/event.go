package model

import (
	"cmp"
	"slices"
	"time"
)

// Event is an entry in the cluster's event log, which `ferryman events` prints. Programs should
// use Code and the other fields: the wording of Text may change in any release.
type Event struct {
	Seq  uint64    `json:"seq"`
	Time time.Time `json:"time"`
	// Kind is the event's category, such as "failover".
	Kind string `json:"kind"`
	// Code identifies what happened. It is empty in events stored by older agents.
	Code EventCode `json:"code,omitempty"`
	// Node is the node concerned, if any, and NodeName its name at the time.
	Node     NodeID `json:"node,omitempty"`
	NodeName string `json:"nodeName,omitempty"`
	// Step is the ID of the step that caused the event, if any.
	Step uint64 `json:"step,omitempty"`
	// Epoch is the primary's epoch at the time.
	Epoch uint64 `json:"epoch,omitempty"`
	// Loss identifies the lost writes of an EventDataLoss. It requires FormatControls.
	Loss Loss `json:"loss,omitzero"`
	// Kept is what the failover of an EventPrimaryChosen has kept. It requires FormatConsents.
	Kept KeptWrites `json:"kept,omitzero"`
	Text string     `json:"text"`
	// Bad marks an event that needs an operator's attention.
	Bad bool `json:"bad,omitempty"`
	// Count is the number of similar events, from First to Time, that this one stands for. It is
	// zero for a single event.
	Count int       `json:"count,omitempty"`
	First time.Time `json:"first,omitzero"`
}

// Loss identifies writes that a node had and that the primary may lack.
type Loss struct {
	// Node had the writes.
	Node NodeID `json:"node"`
	// Held is the position that Node had reached. Its Position is zero if any write in that history
	// may be lost.
	Held Place `json:"held"`
	// Kept is the position from which the primary continued, if it is known.
	Kept Place `json:"kept,omitzero"`
}

// KeptWrites states that a failover has kept every synchronous commit of a history.
type KeptWrites struct {
	History string `json:"history"`
	// DeclaredDead reports that an operator's word stood in for the fence, so that the statement
	// holds only if the old primary was really down.
	DeclaredDead bool `json:"declaredDead,omitempty"`
}

// Proven reports whether k states anything.
func (k KeptWrites) Proven() bool { return k.History != "" }

// String returns the statement. Below FormatConsents, an event has only this text, at its end.
func (k KeptWrites) String() string {
	text := "every synchronous commit on " + HistoryText(k.History) + " is on the new primary"
	if k.DeclaredDead {
		return "if the old primary is really down, " + text
	}
	return text
}

// KeptByFailover returns the statement that the failover to epoch has kept the synchronous commits
// of history, or the zero value if the event log has none.
func (s State) KeptByFailover(epoch uint64, history string) KeptWrites {
	for _, e := range s.Events {
		if e.Code != EventPrimaryChosen || e.Epoch != epoch {
			continue
		}
		if kept := cmp.Or(e.Kept, legacyKeptWrites(e, history)); kept.History == history {
			return kept
		}
	}
	return KeptWrites{}
}

// ReportsDataLoss reports whether the event says that writes are, or may be, lost. The text of such
// an event contains the word MISSING.
func (e Event) ReportsDataLoss() bool {
	if e.Code == "" {
		return legacyDataLoss(e)
	}
	return e.Code == EventDataLoss || e.Code == EventPrimaryChosenWithLoss
}

// LossReported reports whether the event log already has an EventDataLoss for l.
func (s State) LossReported(l Loss) bool {
	return slices.ContainsFunc(s.Events, func(e Event) bool {
		if e.Loss == (Loss{}) {
			return legacyDescribesLoss(e, s.NodeName(l.Node), l)
		}
		return e.Loss == l
	})
}

// NodeName returns the name of a current or former member, or its ID if the name is not known.
func (s State) NodeName(id NodeID) string {
	if m, ok := s.Members[id]; ok {
		return m.Name
	}
	if i := slices.IndexFunc(s.RetiredHosts, func(h RetiredHost) bool { return h.Node == id }); i >= 0 {
		return s.RetiredHosts[i].Name
	}
	for _, e := range slices.Backward(s.Events) {
		switch {
		case e.Node != id || id == "":
		case e.NodeName != "":
			return e.NodeName
		case e.Code == "" && e.Kind == "member":
			return legacyMemberName(e)
		}
	}
	return string(id)
}
