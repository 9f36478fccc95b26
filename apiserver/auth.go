package apiserver

import (
	"crypto/sha256"
	"crypto/subtle"
	"net/http"
	"strings"
	"time"

	"ferryman/agent/source"
)

// authorized wraps handle with the bearer token check and a request deadline.
func (s *Server) authorized(handle http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		allow(w, bodyTimeout)
		if s.config.TokenFile != "" {
			token, err := source.ReadToken(s.config.TokenFile)
			if err != nil {
				s.config.Log.Error("cannot read the token file; rejecting all requests", "error", err)
				http.Error(w, "the api-server cannot read its token file", http.StatusServiceUnavailable)
				return
			}
			shown, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
			if !ok || !equal(shown, token) {
				w.Header().Set("WWW-Authenticate", "Bearer")
				http.Error(w, "the bearer token is missing or invalid", http.StatusUnauthorized)
				return
			}
		}
		handle(w, r)
	}
}

// equal compares in constant time.
func equal(a, b string) bool {
	x, y := sha256.Sum256([]byte(a)), sha256.Sum256([]byte(b))
	return subtle.ConstantTimeCompare(x[:], y[:]) == 1
}

// allow sets the deadline for the rest of a request and its response. Server-wide timeouts would
// break long polls.
func allow(w http.ResponseWriter, d time.Duration) {
	control, until := http.NewResponseController(w), time.Now().Add(d)
	// These calls fail only on a test recorder, which needs no deadline.
	_ = control.SetReadDeadline(until)
	_ = control.SetWriteDeadline(until)
}
