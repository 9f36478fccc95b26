package apiserver

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
)

const (
	// leaderlessFor is how long an agent's report counts. It is repeated every 2 or 3 seconds.
	leaderlessFor = 10 * time.Second
	// reportDelay allows for a report that a leader sent just before it stepped down.
	reportDelay = 2 * time.Second
)

// leaderless is the latest report of a member that has no Raft leader.
type leaderless struct {
	since, heard time.Time
	databases    string
}

// postLeaderless ignores nodes that the last report does not list, which bounds the memory.
func postLeaderless(w http.ResponseWriter, r *http.Request, c *cluster) {
	var report remote.Leaderless
	if !decodeBody(w, r, 8<<10, &report) {
		return
	}
	last, now := c.last.Load(), time.Now()
	if _, member := last.reachable[report.Node]; member && report.Cluster == last.id {
		c.contact.mu.Lock()
		maps.DeleteFunc(c.contact.leaderless, func(_ string, l leaderless) bool { return now.Sub(l.heard) > leaderlessFor })
		c.contact.leaderless[report.Node] = leaderless{heard: now, databases: cut(report.Databases, 400),
			since: now.Add(-time.Duration(min(max(report.Seconds, 0), 1e9) * float64(time.Second)))}
		c.contact.mu.Unlock()
		c.touch()
	}
	w.WriteHeader(http.StatusNoContent)
}

// withoutLeader describes the members that report having no leader. lost is when one of them lost
// it, if the last report takes that member for reachable and no leader has corrected that since.
func (c *cluster) withoutLeader(last *received, now time.Time) (problems []fleet.Problem, lost time.Time) {
	c.contact.mu.Lock()
	defer c.contact.mu.Unlock()
	for _, node := range slices.Sorted(maps.Keys(c.contact.leaderless)) {
		l := c.contact.leaderless[node]
		if now.Sub(l.heard) > leaderlessFor || last.summary.Reported.After(l.heard) && last.reachable[node] {
			continue
		}
		if last.reachable[node] && last.summary.Reported.Before(l.since.Add(reportDelay)) && l.since.After(lost) {
			lost = l.since
		}
		problems = append(problems, fleet.Problem{Health: fleet.HealthWarning, Code: "no-leader", Node: node,
			Command: "ferryman status",
			Text:    fmt.Sprintf("%s has had no Raft leader for %s; %s", node, l.heard.Sub(l.since).Round(time.Second), l.databases)})
	}
	if !lost.IsZero() {
		advice := "the agents have lost their quorum; start or reconnect the other hosts; if most are lost permanently, run `ferryman recover`"
		if b := last.summary.Backup; b != nil && !b.Last.IsZero() {
			advice += ", which keeps the writes that the backups lack"
		}
		problems = append(problems, fleet.Problem{Health: fleet.HealthCritical, Code: "no-quorum", Text: advice})
	}
	return problems, lost
}
