package apiserver

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"ferryman/agent/source"
)

// Config configures a Server.
type Config struct {
	// Document is the file that holds the desired state. The server never modifies it.
	Document string
	// TokenFile holds the bearer token for the control API and is read for each request. If it is
	// empty, requests are not authenticated.
	TokenFile string
	// Artefacts is an optional directory served under /artefacts/ without authentication. Agents
	// verify downloads by digest.
	Artefacts string
	// TLS holds the server's certificate. If it is nil, the server uses plain HTTP.
	TLS *tls.Config
	// Provisioner creates and removes hosts. Nil means Static{}.
	Provisioner Provisioner
	// State is an optional file that preserves the latest Raft term and host number across
	// restarts.
	State string
	// Log receives the server's log messages.
	Log *slog.Logger
}

// Server is the reference api-server.
type Server struct {
	config    Config
	document  document
	hosts     *hosts
	reports   reports
	artefacts *os.Root      // nil when there are none
	closing   chan struct{} // closed on shutdown, to end long polls
}

// Request timeouts.
const (
	headerTimeout   = 10 * time.Second // to read the request header
	bodyTimeout     = 30 * time.Second // to read the body and write the response
	downloadTimeout = time.Hour        // to download a release file
	shutdownTimeout = 5 * time.Second  // to finish requests in progress
)

// New creates a server; call Run to start it. A missing or invalid Document is not an error, and is
// served once it becomes valid.
func New(config Config) (*Server, error) {
	if config.Provisioner == nil {
		config.Provisioner = Static{}
	}
	s := &Server{config: config, closing: make(chan struct{})}
	s.document.changed = make(chan struct{})
	s.document.problem = "the desired state file has not been read yet"
	var err error
	if s.hosts, err = newHosts(config.Provisioner, config.State, config.Log); err != nil {
		return nil, err
	}
	if config.Artefacts != "" {
		if s.artefacts, err = os.OpenRoot(config.Artefacts); err != nil {
			return nil, fmt.Errorf("cannot open the artefacts directory: %w", err)
		}
	}
	return s, nil
}

// Run serves on listener until ctx is done. It then finishes the requests in progress, waits for
// its background operations, and leaves the hosts running.
func (s *Server) Run(ctx context.Context, listener net.Listener) error {
	server := &http.Server{
		Handler:           s.handler(),
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    16 << 10,
		ErrorLog:          slog.NewLogLogger(s.config.Log.Handler(), slog.LevelDebug),
	}
	if s.config.TLS != nil {
		listener = tls.NewListener(listener, s.config.TLS)
	}
	watching, stop := context.WithCancel(ctx)
	var workers sync.WaitGroup
	workers.Go(func() { s.document.watch(watching, source.NewFile(s.config.Document, look), s.config.Log) })
	ended := make(chan error, 1)
	workers.Go(func() { ended <- server.Serve(listener) })

	var err error
	select {
	case <-ctx.Done():
		close(s.closing)
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
		if server.Shutdown(bounded) != nil {
			server.Close()
		}
		cancel()
	case err = <-ended:
		close(s.closing)
		err = fmt.Errorf("api-server: serve on %s: %w", listener.Addr(), err)
	}
	stop()
	s.hosts.close()
	workers.Wait()
	if s.artefacts != nil {
		err = errors.Join(err, s.artefacts.Close())
	}
	return err
}

func (s *Server) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+source.PathDesiredState, s.authorized(s.getDesiredState))
	mux.HandleFunc("POST "+source.PathDesiredHosts, s.authorized(s.postDesiredHosts))
	mux.HandleFunc("GET "+source.PathCurrentHosts, s.authorized(s.getCurrentHosts))
	mux.HandleFunc("POST "+source.PathStatus, s.authorized(s.postStatus))
	mux.HandleFunc("GET "+source.PathStatus, s.authorized(s.getStatus))
	if s.artefacts != nil {
		mux.HandleFunc("GET /artefacts/{path...}", s.getArtefact)
	}
	return mux
}
