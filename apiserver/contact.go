package apiserver

import (
	"net/http"
	"sync"
	"time"

	"ferryman/model"
)

const (
	// minSilence allows for a leader election. A leader lists its hosts every 2 seconds.
	minSilence = 15 * time.Second
	// regularPolls is how many host list requests show that the cluster polls regularly.
	regularPolls = 3
	// reportDue is the age at which even an idle leader has tried to replace its report.
	reportDue = 35 * time.Second
	// logRejectedEvery limits the log messages about one cluster's rejected requests.
	logRejectedEvery = time.Minute
)

// contact tracks a cluster's requests. A leader polls often, so a gap in its requests reveals its
// loss sooner than a gap in the reports, which an idle cluster sends only every 30 seconds.
type contact struct {
	mu               sync.Mutex
	polls, open      int // host listings: all, and those in progress
	heard            time.Time
	rejected, logged time.Time
	leaderless       map[string]leaderless // by node
	// unconfirmed reports that the last report is from the store, and that its leader has given no
	// sign of life since heard, when this server started.
	unconfirmed bool
}

// silentAfter returns how long a leader may make no request before its report is stale.
func (g *registry) silentAfter() time.Duration { return max(minSilence, g.staleAfter/5) }

// silentAt returns when the cluster will count as silent if it sends no further request. It returns
// zero if a request is in progress or the cluster does not poll regularly.
func (c *cluster) silentAt() time.Time {
	c.contact.mu.Lock()
	defer c.contact.mu.Unlock()
	if c.contact.polls < regularPolls || c.contact.open > 0 {
		return time.Time{}
	}
	return c.contact.heard.Add(c.registry.silentAfter())
}

func (c *cluster) silent(now time.Time) bool {
	at := c.silentAt()
	return !at.IsZero() && now.After(at) || !c.unconfirmedSince().IsZero()
}

// unconfirmedSince returns when the server started if the cluster is unconfirmed, or zero.
func (c *cluster) unconfirmedSince() time.Time {
	c.contact.mu.Lock()
	defer c.contact.mu.Unlock()
	if !c.contact.unconfirmed {
		return time.Time{}
	}
	return c.contact.heard
}

// mayAcceptWrites reports whether the cluster says that it accepts writes, or said so last and has
// not had the time to confirm that to a restarted server.
func (c *cluster) mayAcceptWrites(now time.Time) bool {
	last := c.last.Load()
	s := c.summary(last, now)
	if now.Sub(c.unconfirmedSince()) < c.registry.silentAfter() {
		s = last.summary
	}
	return s.Writes.Status == model.WritesAvailable
}

// unreportedSince returns the time from which the server may have missed a change of the cluster,
// or zero if it has missed none.
func (c *cluster) unreportedSince(last *received, now time.Time) time.Time {
	reported, silent := last.summary.Reported, c.silentAt()
	switch _, lost := c.withoutLeader(last, now); {
	case reported.IsZero():
	case !lost.IsZero():
		return lost
	case !silent.IsZero() && now.After(silent):
		return silent.Add(-c.registry.silentAfter())
	case now.Sub(reported) > c.registry.staleAfter, now.Sub(reported) > reportDue && c.silent(now):
		return reported
	}
	return time.Time{}
}

// hear records a request. listings is 1 when a host list request starts, and -1 when it finishes.
func (c *cluster) hear(now time.Time, listings int) {
	c.contact.mu.Lock()
	defer c.contact.mu.Unlock()
	if c.contact.unconfirmed {
		c.contact.unconfirmed, c.contact.polls = false, regularPolls
		defer c.touch()
	}
	c.contact.heard = now
	c.contact.open += listings
	c.contact.polls += max(0, listings)
}

// asHeartbeat counts a handler's requests as signs of a live leader. Once a cluster is silent, only
// a report counts, because agents that have no leader also request the host list. A stored
// report is confirmed in this way only until the next one is due.
func asHeartbeat(handle clusterHandler) clusterHandler {
	return func(w http.ResponseWriter, r *http.Request, c *cluster) {
		now := time.Now()
		if !c.silent(now) || !c.unconfirmedSince().IsZero() && now.Sub(c.last.Load().summary.Reported) < reportDue {
			c.hear(now, 1)
			defer func() { c.hear(time.Now(), -1) }()
		}
		handle(w, r, c)
	}
}

func (c *cluster) reject(r *http.Request, now time.Time) {
	c.contact.mu.Lock()
	due := now.Sub(c.contact.logged) >= logRejectedEvery
	if c.contact.rejected = now; due {
		c.contact.logged = now
	}
	c.contact.mu.Unlock()
	if due {
		c.log.Warn("rejected a request with a missing or wrong token", "client", r.RemoteAddr)
		c.touch()
	}
}

func (c *cluster) beingRejected(now time.Time) bool {
	c.contact.mu.Lock()
	defer c.contact.mu.Unlock()
	return now.Sub(c.contact.rejected) < c.registry.silentAfter()
}
