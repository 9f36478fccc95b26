// Package fake is a management server for tests. It speaks the real protocol on a loopback port.
//
// Commands take effect at once; a test that needs a slow start or stop changes the State itself.
// RonDB's commands follow its source code and have not been compared with a real RonDB.
package fake

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"ferryman/dbhooks/ndb/internal/mgm"
)

// Version is the initial version of the server and of the nodes that Cluster returns: 9.7.2.
const Version mgm.Version = 9<<16 | 7<<8 | 2

type State struct {
	Nodes      []mgm.Node
	Version    mgm.Version
	RonDB      bool
	NodeID     int                // the server's own
	Generation uint32             // raised by "reload config"
	Values     map[int]mgm.Values // the configuration of each node, and the server's under 0
	Backup     uint32             // the ID of a running backup
	Memory     []mgm.Memory
	Quotas     []string    // RonDB's commands that set the quotas of databases; nil if it lacks them
	TLS        *tls.Config // if set, the server requires TLS

	// Inactive and Hostnames are part of the served configuration.
	Inactive  map[int]bool
	Hostnames map[int]string
	// FailOnce names a command of RonDB that fails the next time, before it informs any process.
	FailOnce string
	port     int
	entering bool         // single user mode has begun, but no status has been requested since
	peers    map[int]Peer // where it may differ from the served configuration
}

type Request struct {
	Command string
	Args    map[string]string
}

// A Server is a fake management node.
type Server struct {
	t        testing.TB
	listener net.Listener
	running  sync.WaitGroup
	stop     context.CancelFunc // closes the connections

	mu       sync.Mutex
	state    State
	requests []Request
	replies  map[string]string
}

// Cluster returns the started data nodes 1 to dataNodes, in groups, and management node 49.
func Cluster(dataNodes, replicas int) []mgm.Node {
	var nodes []mgm.Node
	for i := range dataNodes {
		nodes = append(nodes, mgm.Node{
			ID: i + 1, Type: mgm.Data, State: mgm.Started, Version: Version,
			Group: i / replicas, Address: "127.0.0.1",
		})
	}
	return append(nodes, mgm.Node{
		ID: 49, Type: mgm.Management, State: mgm.Connected, Version: Version,
		Group: mgm.NoGroup, Address: "127.0.0.1",
	})
}

// New starts a server that runs until the end of the test.
func New(t testing.TB, nodes ...mgm.Node) *Server {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	s := &Server{
		t: t, listener: listener, replies: map[string]string{}, stop: stop,
		state: State{
			Nodes: slices.Clone(nodes), Version: Version, NodeID: 49, Generation: 1,
			Values:   map[int]mgm.Values{},
			Inactive: map[int]bool{}, Hostnames: map[int]string{}, peers: map[int]Peer{},
			port: listener.Addr().(*net.TCPAddr).Port,
		},
	}
	s.running.Go(func() { s.accept(ctx) })
	t.Cleanup(s.Close)
	return s
}

// Addr returns the server's host:port.
func (s *Server) Addr() string { return s.listener.Addr().String() }

// Close stops the server and drops its connections. It may be called more than once.
func (s *Server) Close() {
	_ = s.listener.Close()
	s.stop()
	s.running.Wait()
}

// Update calls f to read or change the state.
func (s *Server) Update(f func(*State)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(&s.state)
}

// Requests returns the requests so far, except those that only set up a connection.
func (s *Server) Requests() []Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.requests)
}

// Reply makes the server answer command with text from now on, and then hang up.
func (s *Server) Reply(command, text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replies[command] = text
}

func (s *Server) accept(ctx context.Context) {
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			return
		}
		s.running.Go(func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
			s.serve(conn)
		})
	}
}

func (s *Server) serve(conn net.Conn) {
	in := bufio.NewScanner(conn)
	for in.Scan() {
		req := Request{Command: in.Text(), Args: map[string]string{}}
		for in.Scan() && in.Text() != "" {
			name, value, _ := strings.Cut(in.Text(), ":")
			req.Args[name] = strings.TrimSpace(value)
		}
		_, secure := conn.(*tls.Conn)
		reply, canned, config := s.handle(req, secure)
		if _, err := io.WriteString(conn, reply); err != nil || canned {
			return
		}
		if req.Command == "start tls" && config != nil {
			conn = tls.Server(conn, config)
			in = bufio.NewScanner(conn)
		}
	}
}

func (s *Server) handle(req Request, secure bool) (reply string, canned bool, config *tls.Config) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if req.Command != "check connection" && req.Command != "start tls" {
		s.requests = append(s.requests, req)
	}
	for _, name := range []string{"force", "abort", "initialstart"} {
		if value := req.Args[name]; value != "" && value != "0" {
			s.t.Errorf("%q was sent with %s: %s", req.Command, name, value)
		}
	}
	hasHighID := slices.ContainsFunc(s.state.Nodes, func(n mgm.Node) bool { return n.ID > 255 })
	if version := req.Args["version"]; req.Command == "get config_v2" && hasHighID && version != fmt.Sprint(uint32(s.state.Version)) {
		s.t.Errorf("RonDB's management node aborts on %q with version %s", req.Command, version)
	}
	if reply, ok := s.replies[req.Command]; ok {
		return reply, true, nil
	}
	if s.state.TLS != nil && !secure && req.Command != "start tls" {
		return "Authorization failed\nError: Requires TLS\n\n", false, nil
	}
	return s.state.answer(req), false, s.state.TLS
}
