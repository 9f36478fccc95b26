package apiserver

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"ferryman/agent/source"
)

// Limits on reports, in addition to source.MaxReport and fleet.CheckLimits. An agent sends at most
// four reports a second.
const (
	reportsPerSecond = 10
	reportBurst      = 50
	// maxUploads is how many of a cluster's reports may be in transit at once.
	maxUploads = 4
	// maxObjects and maxValues bound the memory for decoding: even an empty object, or a null in a
	// list, becomes a whole struct.
	maxObjects = 50_000
	maxValues  = 200_000
	// maxDecoding is how many reports of all clusters are decoded at once.
	maxDecoding = 2
)

// bucket is a token bucket for a cluster's reports. The zero value is full.
type bucket struct {
	used float64
	at   time.Time
}

func (b *bucket) take(now time.Time) bool {
	b.used, b.at = max(0, b.used-now.Sub(b.at).Seconds()*reportsPerSecond), now
	if b.used+1 > reportBurst {
		return false
	}
	b.used++
	return true
}

// postStatus stores a report as raw JSON, to preserve fields that this server does not know.
func (s *Server) postStatus(w http.ResponseWriter, r *http.Request, c *cluster) {
	result := s.receive(w, r, c)
	s.metrics.reports.WithLabelValues(result).Inc()
}

// receive responds to a report and returns the result for the metrics.
func (s *Server) receive(w http.ResponseWriter, r *http.Request, c *cluster) string {
	defer c.uploads.Add(-1)
	if c.uploads.Add(1) > maxUploads || !c.mayReport(time.Now()) {
		w.Header().Set("Retry-After", "1")
		http.Error(w, fmt.Sprintf("rate limit exceeded: a cluster may send at most %d status reports a "+
			"second, and %d concurrently", reportsPerSecond, maxUploads),
			http.StatusTooManyRequests)
		return "rate-limited"
	}
	raw, ok := body(w, r, source.MaxReport)
	switch {
	case !ok:
		return "invalid"
	case bytes.Count(raw, []byte("{")) > maxObjects, bytes.Count(raw, []byte(",")) > maxValues:
		http.Error(w, fmt.Sprintf("the cluster's status report is too large: it has more than %d JSON "+
			"objects or %d values", maxObjects, maxValues),
			http.StatusRequestEntityTooLarge)
		return "invalid"
	case !json.Valid(raw):
		http.Error(w, "the status report is not valid JSON", http.StatusBadRequest)
		return "invalid"
	}
	s.decoding <- struct{}{}
	defer func() { <-s.decoding }()
	accepted, tooLarge := c.record(raw, time.Now())
	if tooLarge != nil {
		http.Error(w, "the cluster's status report is too large: "+tooLarge.Error(), http.StatusRequestEntityTooLarge)
		return "invalid"
	}
	w.WriteHeader(http.StatusNoContent)
	if !accepted {
		return "outdated"
	}
	return "accepted"
}

// getStatus returns the latest report's JSON. The Age header gives its age in seconds by this
// server's clock. An agent without a Raft leader asks for it before it answers a call.
func (s *Server) getStatus(w http.ResponseWriter, r *http.Request, c *cluster) {
	if s.single == nil && s.registry.get(c.name) != c { // unattached, so its token may be revoked
		w.WriteHeader(http.StatusNoContent)
		return
	}
	w.Header().Set(source.HeaderDesiredFile, c.document.describe().Header())
	last := c.last.Load()
	problems, _ := c.withoutLeader(last, time.Now())
	for _, p := range problems {
		if p.Node != "" {
			w.Header().Add(source.HeaderLeaderless, p.Node)
		}
	}
	if !reserve(w, r, last.size) {
		return
	}
	raw, at := last.report(), last.summary.Reported
	if raw == nil {
		// A 404 would mean that the server does not support reports.
		w.WriteHeader(http.StatusNoContent)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Age", strconv.FormatInt(int64(time.Since(at)/time.Second), 10))
	w.Header().Set("Last-Modified", at.UTC().Format(http.TimeFormat))
	_, _ = w.Write(raw)
}
