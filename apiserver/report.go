package apiserver

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"ferryman/agent/source"
)

// reports holds the leader's latest status report and its arrival time.
type reports struct {
	mu  sync.Mutex
	raw []byte
	at  time.Time
}

// postStatus stores a report verbatim, because readers may know fields that this server does not.
func (s *Server) postStatus(w http.ResponseWriter, r *http.Request) {
	raw, ok := body(w, r, source.MaxReport)
	if !ok {
		return
	}
	if !json.Valid(raw) {
		http.Error(w, "the status report is not valid JSON", http.StatusBadRequest)
		return
	}
	s.reports.mu.Lock()
	s.reports.raw, s.reports.at = raw, time.Now()
	s.reports.mu.Unlock()
	w.WriteHeader(http.StatusNoContent)
}

// getStatus returns the latest report verbatim. The Age header gives its age in seconds by this
// server's clock.
func (s *Server) getStatus(w http.ResponseWriter, _ *http.Request) {
	s.reports.mu.Lock()
	raw, at := s.reports.raw, s.reports.at
	s.reports.mu.Unlock()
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

// body reads a request body of up to limit bytes, or sends an error response.
func body(w http.ResponseWriter, r *http.Request, limit int64) ([]byte, bool) {
	raw, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		http.Error(w, source.ErrTooLarge.Error(), http.StatusRequestEntityTooLarge)
	case err != nil:
		http.Error(w, "could not read the request body", http.StatusBadRequest)
	}
	return raw, err == nil
}
