package apiserver

import (
	"net/http"
	"sync"
	"time"
)

const (
	// minSilence allows for a leader election. A leader lists its hosts every 2 seconds.
	minSilence = 15 * time.Second
	// regularPolls is how many host list requests show that the cluster polls regularly.
	regularPolls = 3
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
	return !at.IsZero() && now.After(at)
}

// hear records a request. listings is 1 when a host list request starts, and -1 when it finishes.
func (c *cluster) hear(now time.Time, listings int) {
	c.contact.mu.Lock()
	defer c.contact.mu.Unlock()
	c.contact.heard = now
	c.contact.open += listings
	c.contact.polls += max(0, listings)
}

// asHeartbeat counts a handler's requests as signs of a live leader. Once a cluster is silent, only
// a report counts, because agents that have no leader also request the host list.
func asHeartbeat(handle clusterHandler) clusterHandler {
	return func(w http.ResponseWriter, r *http.Request, c *cluster) {
		if now := time.Now(); !c.silent(now) {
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
