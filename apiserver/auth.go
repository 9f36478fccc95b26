package apiserver

import (
	"crypto/sha256"
	"crypto/subtle"
	"net/http"
	"strings"
	"time"

	"ferryman/agent/source"
)

// clusterHandler handles a request that is authorized for a cluster.
type clusterHandler func(http.ResponseWriter, *http.Request, *cluster)

// forAgents wraps handle with the check of the cluster's bearer token and a request deadline.
func (s *Server) forAgents(handle clusterHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		allow(w, bodyTimeout)
		c := s.single
		if c == nil {
			c = s.registry.get(r.PathValue("name"))
		}
		// An unknown cluster gets 401 too. A 404 would reveal which names exist, and would make an
		// agent conclude that this is a minimal server, one that lacks the optional routes.
		ok := c != nil && c.tokenFile == ""
		if c != nil && !ok {
			token, err := source.ReadToken(c.tokenFile)
			if err != nil && c == s.single {
				s.config.Log.Error("cannot read the token file; rejecting all requests", "error", err)
				http.Error(w, "the api-server cannot read its token file", http.StatusServiceUnavailable)
				return
			}
			ok = err == nil && equal(bearer(r), token) // in a fleet, the directory scan reports the error
		}
		if !ok {
			if c != nil {
				c.reject(r, time.Now())
			}
			s.unauthorized(w)
			return
		}
		if c.rejectRemoved(w, r) {
			return
		}
		setProblem(w, c.document.describe().Error)
		handle(w, r, c)
	}
}

// withCluster wraps a handler for the cluster that an authorized request names.
func (s *Server) withCluster(handle clusterHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if c := s.registry.get(r.PathValue("name")); c != nil {
			handle(w, r, c)
			return
		}
		http.Error(w, "there is no such cluster", http.StatusNotFound)
	}
}

// withHosts wraps a handler that needs the cluster's hosts.
func withHosts(handle func(http.ResponseWriter, *http.Request, *cluster, *hosts)) clusterHandler {
	return func(w http.ResponseWriter, r *http.Request, c *cluster) {
		h := c.hosts.Load()
		if h == nil {
			http.Error(w, "this cluster's provisioner is not ready; see the api-server's log",
				http.StatusServiceUnavailable)
			return
		}
		handle(w, r, c, h)
	}
}

// bearer returns the request's bearer token, or "".
func bearer(r *http.Request) string {
	if token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
		return token
	}
	return ""
}

func (s *Server) unauthorized(w http.ResponseWriter) {
	s.reject(w, "the bearer token is missing or invalid")
}

func (s *Server) reject(w http.ResponseWriter, why string) {
	s.metrics.unauthorized.Inc()
	w.Header().Set("WWW-Authenticate", "Bearer")
	http.Error(w, why, http.StatusUnauthorized)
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
