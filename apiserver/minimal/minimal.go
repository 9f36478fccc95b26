// Package minimal is a deliberately naive api-server that implements only the original
// three-endpoint convention, without ETags, long polls or host names in requests. Tests and demos
// use it to show that agents work with such servers.
package minimal

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"sync"
)

// Hosts is the server's backend.
type Hosts interface {
	// Running returns the running hosts as name or name:port.
	Running() []string
	// Start begins creating a host. The host counts only once Running lists it, which may be much
	// later.
	Start(name string) error
	// Stop sends a single SIGTERM to the host's agent.
	Stop(name string) error
}

// Server is an http.Handler for GET /desired_state, POST /desired_hosts and GET /current_hosts.
// Each POST starts or stops the difference from the hosts running at that moment, ignoring pending
// operations. It stops the hosts that come first in the list.
type Server struct {
	hosts Hosts

	mu       sync.Mutex
	document []byte
	next     int
	requests []int
}

var _ http.Handler = (*Server)(nil)

// New creates a server for one desired state. The first host that it starts is n1.
func New(hosts Hosts, document []byte) *Server {
	return &Server{hosts: hosts, document: document, next: 1}
}

// SetDocument changes the desired state.
func (s *Server) SetDocument(raw []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.document = raw
}

// Requests returns the requested totals in order.
func (s *Server) Requests() []int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]int(nil), s.requests...)
}

// ServeHTTP serves the three endpoints and returns 404 for other paths.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch r.Method + " " + r.URL.Path {
	case "GET /desired_state":
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(s.document)
	case "GET /current_hosts":
		running := s.hosts.Running()
		if running == nil {
			running = []string{}
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(running)
	case "POST /desired_hosts":
		var request struct {
			NumDesiredHosts int `json:"numDesiredHosts"`
		}
		err := json.NewDecoder(io.LimitReader(r.Body, 1<<20)).Decode(&request)
		if err == nil {
			err = s.scale(request.NumDesiredHosts)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	default:
		http.NotFound(w, r)
	}
}

func (s *Server) scale(total int) error {
	s.requests = append(s.requests, total)
	running := s.hosts.Running()
	for range total - len(running) {
		name := fmt.Sprintf("n%d", s.next)
		s.next++
		if err := s.hosts.Start(name); err != nil {
			return err
		}
	}
	for i := range len(running) - total {
		if err := s.hosts.Stop(running[i]); err != nil {
			return err
		}
	}
	return nil
}
