package state

import (
	"time"

	"ferryman/agent/state/internal/txn"
	"ferryman/model"
)

// recordWrites stores the beginning or the end of a write outage, for later leaders.
func recordWrites(tx *txn.Tx, w model.Writes) error {
	if tx.State.Format < model.FormatControls {
		return txn.Refuse("write outages cannot be recorded until all agents are upgraded (the cluster "+
			"state must have format %d)", model.FormatControls)
	}
	old := tx.State.Outage
	tx.State.Outage = &w
	switch w.Status {
	case model.WritesUnavailable:
		since := txn.FormatTime(w.Since)
		if w.OrEarlier {
			since += " or earlier"
		}
		tx.Event("writes", model.EventWritesUnavailable, "", 0, false, "writes are unavailable since %s: %s",
			since, w.Reason)
	case model.WritesAvailable:
		tx.State.Outage = nil
		if old != nil && old.Status == model.WritesUnavailable {
			lasted := max(0, tx.At.Sub(old.Since)).Round(100 * time.Millisecond).String()
			if old.OrEarlier {
				lasted = "at least " + lasted
			}
			tx.Event("writes", model.EventWritesAvailable, "", 0, false,
				"writes are available again on %s after %s", w.On, lasted)
		}
	}
	return nil
}

// recordOutage stores the part of a finished outage that follows those already stored.
func recordOutage(tx *txn.Tx, o model.Outage) error {
	if tx.State.Format < model.FormatOutages {
		return txn.Refuse("write downtime cannot be recorded until all agents are upgraded (the cluster "+
			"state must have format %d)", model.FormatOutages)
	}
	if until := tx.State.OutagesUntil(); o.From.Before(until) {
		o.From = until
	}
	if o.To.After(o.From) {
		tx.State.Outages = append(txn.Newest(tx.State.Outages, model.KeepOutages-1), o)
	}
	return nil
}

// Reachability is the leader's finding that a node has stopped responding, or responds again.
type Reachability struct {
	Node      model.NodeID `json:"node"`
	Reachable bool         `json:"reachable,omitempty"`
	// Since and Reason describe an unreachable node's absence.
	Since  time.Time `json:"since,omitzero"`
	Reason string    `json:"reason,omitempty"`
}

// recordReachability emits an event. Decisions use the leader's view, so nothing else is stored.
func recordReachability(tx *txn.Tx, r Reachability) error {
	switch {
	case tx.State.Format < model.FormatOperations:
		return txn.Refuse("unreachable nodes cannot be recorded until all agents are upgraded (the cluster "+
			"state must have format %d)", model.FormatOperations)
	case r.Reachable:
		tx.Event("node", model.EventNodeReachable, r.Node, 0, false, "%s is reachable again", tx.Name(r.Node))
	default:
		tx.Event("node", model.EventNodeUnreachable, r.Node, 0, true,
			"%s has been unreachable since %s; check its host, its network and its agent: %s",
			tx.Name(r.Node), txn.FormatTime(r.Since), r.Reason)
	}
	return nil
}

// Crash is the leader's finding that a node's database has recovered from a crash by itself.
type Crash struct {
	Node model.NodeID `json:"node"`
	At   time.Time    `json:"at"`
}

// recordCrash emits an event, and stores the time so that no later leader repeats it.
func recordCrash(tx *txn.Tx, c Crash) error {
	if tx.State.Format < model.FormatHosts {
		return txn.Refuse("crashes cannot be recorded until all agents are upgraded (the cluster "+
			"state must have format %d)", model.FormatHosts)
	}
	if m, ok := tx.State.Members[c.Node]; ok {
		m.Crashed = c.At
		tx.State.Members[c.Node] = m
		tx.Event("node", model.EventDatabaseCrashed, c.Node, 0, true, "a process of the database on %s died at %s, so "+
			"the server ended all sessions and ran crash recovery; look for the cause in the server log and, "+
			"for the OOM killer, in `journalctl -k`", m.Name, txn.FormatTime(c.At))
	}
	return nil
}
