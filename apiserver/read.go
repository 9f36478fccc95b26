package apiserver

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
	"ferryman/internal/wait"
)

const (
	defaultEvents = 200
	defaultRange  = time.Hour
	// maxStreams is the number of streams that may be open at once.
	maxStreams = 256
	// streamPause merges the changes of a busy fleet into fewer writes.
	streamPause = 50 * time.Millisecond
)

// begin sets the headers of a read API response, and returns the writer for its body.
func begin(w http.ResponseWriter, r *http.Request, contentType string) (out io.Writer, end func()) {
	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
	h.Set("Vary", "Accept-Encoding")
	for coding := range strings.SplitSeq(r.Header.Get("Accept-Encoding"), ",") {
		if strings.TrimSpace(coding) == "gzip" {
			h.Set("Content-Encoding", "gzip")
			z := compressor(w)
			return z, func() { _ = z.Close() } // the client may have disconnected
		}
	}
	return w, func() {}
}

func respond(w http.ResponseWriter, r *http.Request, data any) {
	raw, err := json.Marshal(data)
	if err != nil {
		http.Error(w, "cannot encode the response: "+err.Error(), http.StatusInternalServerError)
		return
	}
	out, end := begin(w, r, "application/json")
	defer end()
	_, _ = out.Write(append(raw, '\n')) // the client may have disconnected
}

func respondIfFound(w http.ResponseWriter, r *http.Request, data any, found bool) {
	if !found {
		http.Error(w, "there is no such cluster", http.StatusNotFound)
		return
	}
	respond(w, r, data)
}

func (s *Server) getClusters(w http.ResponseWriter, r *http.Request) {
	respond(w, r, callerOf(r).visible(s.registry.Fleet()))
}

func (s *Server) getCluster(w http.ResponseWriter, r *http.Request) {
	c, found := s.registry.Cluster(r.PathValue("name"))
	respondIfFound(w, r, c, found)
}

func (s *Server) getEvents(w http.ResponseWriter, r *http.Request) {
	limit := defaultEvents
	if text := r.URL.Query().Get("limit"); text != "" {
		var err error
		if limit, err = strconv.Atoi(text); err != nil || limit < 1 || limit > fleet.MaxEvents {
			http.Error(w, fmt.Sprintf("the limit parameter must be a number from 1 to %d", fleet.MaxEvents),
				http.StatusBadRequest)
			return
		}
	}
	events, found := s.registry.Events(r.PathValue("name"), limit)
	respondIfFound(w, r, events, found)
}

func (s *Server) getHistory(w http.ResponseWriter, r *http.Request) {
	span := defaultRange
	if text := r.URL.Query().Get("range"); text != "" {
		var err error
		if span, err = time.ParseDuration(text); err != nil || span <= 0 || span > fleet.Retention {
			http.Error(w, fmt.Sprintf("the range parameter must be a duration such as 1h, up to %.0fh",
				fleet.Retention.Hours()), http.StatusBadRequest)
			return
		}
	}
	history, found := s.registry.History(r.PathValue("name"), span)
	respondIfFound(w, r, history, found)
}

// getStream sends the fleet and then its changes as server-sent events. Nothing is queued: a slow
// client gets only the latest summary of each cluster.
func (s *Server) getStream(w http.ResponseWriter, r *http.Request) {
	select {
	case s.streams <- struct{}{}:
		defer func() { <-s.streams }()
	default:
		http.Error(w, fmt.Sprintf("the limit of %d open streams has been reached", maxStreams),
			http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("X-Accel-Buffering", "no") // for nginx
	out, end := begin(w, r, "text/event-stream")
	defer end()
	tick := time.NewTicker(fleet.TickEvery)
	defer tick.Stop()
	feed := feed{registry: s.registry, reader: callerOf(r)}
	mayContinue := func() bool {
		feed.reader = s.identify(r)
		return feed.reader.mayRead()
	}
	signedOut := s.viewers.sessions.nextEnd()
	for batch := []byte("retry: 1000\n\n"); ; {
		changed := s.registry.Changed()
		if batch = feed.appendChanges(batch); len(batch) > 0 {
			allow(w, bodyTimeout)
			if _, err := out.Write(batch); err != nil || http.NewResponseController(w).Flush() != nil {
				return
			}
			batch = nil
		}
		if !wait.Sleep(r.Context(), streamPause) {
			return
		}
		select {
		case <-changed:
		case <-signedOut:
			if signedOut = s.viewers.sessions.nextEnd(); !mayContinue() {
				return
			}
		case now := <-tick.C:
			if !mayContinue() { // the session has expired, or the token was replaced
				return
			}
			batch = appendEvent(batch, fleet.StreamTime, fleet.Tick{Time: now})
		case <-s.closing:
			return
		case <-r.Context().Done():
			return
		}
	}
}

// feed tracks the revisions that one event stream has already sent to its client.
type feed struct {
	registry *registry
	reader   caller
	layout   uint64
	sent     map[*cluster]uint64 // revisions
}

func (f *feed) appendChanges(batch []byte) []byte {
	// Revisions are read before the data, so a change in between is sent again and never missed.
	layout := f.registry.layout.Load()
	whole := f.sent == nil || layout != f.layout
	if whole {
		f.layout, f.sent = layout, map[*cluster]uint64{}
	}
	for _, c := range f.registry.all() {
		revision := c.revision.Load()
		if !whole && revision != f.sent[c] && f.reader.may(remote.RoleViewer, c.name) {
			batch = appendEvent(batch, fleet.StreamCluster, c.summary(c.last.Load(), time.Now()))
		}
		f.sent[c] = revision
	}
	if whole {
		batch = appendEvent(batch, fleet.StreamFleet, f.reader.visible(f.registry.Fleet()))
	}
	return batch
}

func appendEvent(batch []byte, name string, data any) []byte {
	raw, err := json.Marshal(data)
	if err != nil {
		return batch // all of it was decoded from JSON, or is the server's own
	}
	return fmt.Appendf(batch, "event: %s\ndata: %s\n\n", name, raw)
}
