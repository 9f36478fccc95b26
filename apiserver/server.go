package apiserver

import (
	"cmp"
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
	"ferryman/internal/dbca"
)

// Config configures a Server.
type Config struct {
	// Document is the file that holds the desired state. Only an administrator makes the server
	// modify it.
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

	// Name is the name of Document's cluster in the read API. The default is the cluster that the
	// desired state names when the server is created, or "default".
	Name string
	// Fleet serves many clusters. It excludes Document, TokenFile, Provisioner, State and Name.
	Fleet Fleet
	// Viewer says who may use the dashboard, the read API and the metrics.
	Viewer Viewer
	// AdminTokenFile holds the administrator's bearer token, and is read for each request. That
	// token may read everything, publish desired states, and pass signed commands to the agents.
	// If it is empty, there is no administrator.
	AdminTokenFile string
	// Store is an optional file that preserves reports, events and history across restarts. If it
	// cannot be opened, the server reports that and keeps them in memory. People's roles are in a
	// file beside it.
	Store string
	// StaleAfter is the age at which a report is stale. Zero means DefaultStaleAfter.
	StaleAfter time.Duration
}

// DefaultStaleAfter allows for two lost reports of an idle cluster, which reports every 30 seconds.
const DefaultStaleAfter = 100 * time.Second

// Server is the reference api-server.
type Server struct {
	config    Config
	registry  *registry
	single    *cluster   // nil in a fleet
	directory *directory // nil for a single cluster
	setups    *setups    // nil for a single cluster
	viewers   viewers
	roster    *rosterFile
	metrics   *metrics
	budget    budget
	rotating  sync.Mutex    // serializes replacements of the administrator's token
	decoding  chan struct{} // limits the reports that are decoded at once, and so the memory for that
	streams   chan struct{} // limits the open streams
	artefacts *os.Root      // nil when there are none
	closing   chan struct{} // closed on shutdown, to end long polls and streams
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
	if err := config.checkFleet(); err != nil {
		return nil, err
	}
	if config.Provisioner == nil {
		config.Provisioner = Static{}
	}
	config.Log = cmp.Or(config.Log, slog.New(slog.DiscardHandler))
	config.StaleAfter = cmp.Or(config.StaleAfter, DefaultStaleAfter)
	config.removeLeftovers()
	s := &Server{config: config, roster: openRoster(config), closing: make(chan struct{}),
		decoding: make(chan struct{}, maxDecoding), streams: make(chan struct{}, maxStreams)}
	hosts, err := newHosts(config.Provisioner, config.State, config.Log)
	if err != nil {
		return nil, err
	}
	if s.viewers, err = newViewers(config); err != nil {
		return nil, err
	}
	if config.Artefacts != "" {
		if s.artefacts, err = os.OpenRoot(config.Artefacts); err != nil {
			return nil, fmt.Errorf("cannot open the artefacts directory: %w", err)
		}
	}
	s.registry = newRegistry(config)
	if err := s.roster.save(); err != nil {
		config.Log.Error("cannot save the roles, so no invitation will work; check data_dir", "error", err)
	}
	s.viewers.secret, s.metrics = s.registry.store.Secret(), newMetrics(s.registry)
	s.viewers.sessions = loadSessions(s.registry.store)
	if config.Fleet.Dir != "" {
		s.directory, s.setups = newDirectory(config, s.registry), &setups{config: config, registry: s.registry, roster: s.roster}
		s.directory.attach = s.setups.attach
		return s, nil
	}
	s.single = s.registry.newCluster(config.singleName(), singleKey, config.TokenFile, config.Log)
	s.single.hosts.Store(hosts)
	s.registry.add(s.single)
	return s, nil
}

// singleKey is the store key of a server's only cluster, whose name may change between starts.
const singleKey = ".single"

func (c Config) singleName() string {
	if c.Name != "" {
		return c.Name
	}
	raw, _, _ := readDocument(os.OpenFile, c.Document) // Run reports any error
	document, _ := source.Read(raw, "")
	return cmp.Or(document.Cluster, "default")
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
	// The files are read before the first request, which would otherwise find no desired state.
	if s.single != nil {
		reading, read := context.WithCancel(watching)
		workers.Go(func() { s.single.watch(watching, s.config.Document, read) })
		<-reading.Done()
	} else {
		s.directory.refresh(watching)
		workers.Go(func() { s.directory.watch(watching) })
	}
	s.roles() // to log any problem
	workers.Go(func() { s.registry.watchStaleness(watching) })
	workers.Go(func() { s.registry.persist(watching) })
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
	workers.Wait()
	s.registry.close()
	if s.artefacts != nil {
		err = errors.Join(err, s.artefacts.Close())
	}
	return err
}

// LoadTLS returns a configuration that serves the certificate in the given PEM files and picks up
// replacements within a second. While the files do not form a valid pair, as when only one has been
// replaced, the previous certificate stays in use. Of several certificates for the same key, as
// `ferryman api-server setup` writes them, only the current one is served.
func LoadTLS(certFile, keyFile string, log *slog.Logger) (*tls.Config, error) {
	first, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("cannot load the TLS certificate: %w", err)
	}
	var mu sync.Mutex
	current, loaded, failing := dbca.Current(first, time.Now()), time.Now(), false
	get := func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(loaded) < time.Second {
			return current, nil
		}
		next, err := tls.LoadX509KeyPair(certFile, keyFile)
		if err == nil {
			current = dbca.Current(next, time.Now())
		} else if !failing {
			log.Error("cannot reload the TLS certificate; still using the previous one", "error", err)
		}
		loaded, failing = time.Now(), err != nil
		return current, nil
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: get}, nil
}
