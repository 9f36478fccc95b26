package apiserver

import (
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"ferryman/agent/source"
	"ferryman/agent/state/recovery"
	"ferryman/apiserver/fleetstore"
	"ferryman/model"
)

// This file shuts out the nodes that `ferryman recover` has removed. They may return as a majority
// when no member that they know is left to reject them.

// noteRecovery remembers the recovery in s, unless a later one is known. The caller holds c.mu.
func (c *cluster) noteRecovery(old *received, s model.State) {
	known := c.recovery.Load()
	if s.Recovered == nil || s.Cluster == known.Cluster && !s.Recovered.At.After(known.At) {
		return
	}
	next := fleetstore.Recovery{Cluster: s.Cluster, At: s.Recovered.At, Removed: slices.Clone(s.Departed)}
	// The survivors do not know the nodes that joined after they were partitioned.
	var before model.Report
	if old.id == s.Cluster && json.Unmarshal(old.report(), &before) == nil {
		for id := range before.State.Members {
			if _, stays := s.Members[id]; !stays {
				next.Removed = append(next.Removed, id)
			}
		}
		// An operator who could not see the majority must not be able to stop it. The server's own
		// clock decides whether it still reports.
		if s.Recovered.At.After(before.State.RecoveredAt()) && before.Time.After(next.At) &&
			time.Since(old.summary.Reported) < recovery.Silence {
			verdict := recovery.Judge(recovery.Evidence{Past: &recovery.Past{At: next.At, Excludes: true},
				Signs: recovery.SignsOfQuorum(before.State, before.View.Since, next.At)})
			if !verdict.Stands() {
				c.log.Error("split brain: a recovery has created a second cluster; neither will be stopped", "why", verdict.Refusal)
				next.Removed = nil
			}
		}
	}
	c.registry.store.PutRecovery(c.key, next)
	c.recovery.Store(&next)
}

// rejectRemoved responds and returns true if the request is from a node that a recovery removed.
func (c *cluster) rejectRemoved(w http.ResponseWriter, r *http.Request) bool {
	id, recovered := source.ParseNode(r.Header)
	latest := c.recovery.Load()
	past := recovery.Past{At: latest.At, Excludes: slices.Contains(latest.Removed, id), Known: recovered}
	if !recovery.Judge(recovery.Evidence{Past: &past}).Stands() {
		return false
	}
	w.Header().Set(source.HeaderRemoved, string(id))
	w.Header().Set("Cache-Control", "no-store")
	http.Error(w, "`ferryman recover` rebuilt the cluster without this node at "+latest.At.UTC().Format(time.RFC3339),
		http.StatusGone)
	return true
}
