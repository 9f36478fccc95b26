package private

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/internal/host/child"
	"ferryman/model"
)

// Server is a running private server.
type Server struct {
	*Config
	role    string
	process *os.Process
	exited  chan struct{}
}

// Start starts program on data, and waits until role can log in. It first stops a server that an
// earlier agent has left there. The server shuts down cleanly if this process dies.
func (c *Config) Start(ctx context.Context, program, data, role string, options ...conf.Setting) (*Server, error) {
	if err := errors.Join(postmaster.StopOrKill(ctx, data), postmaster.CleanUpAfterCrash(ctx, data)); err != nil {
		return nil, err
	}
	log, err := os.Create(c.logFile())
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd := child.Command(context.WithoutCancel(ctx), child.Options{OnParentDeath: syscall.SIGINT},
		program, slices.Concat([]string{"-D", data}, c.Arguments(), conf.AsArguments(options))...)
	cmd.Env, cmd.Stdout, cmd.Stderr = subprocess.Environment, log, log
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	s := &Server{Config: c, role: role, process: cmd.Process, exited: make(chan struct{})}
	go func() { // Stop waits for it
		defer close(s.exited)
		_ = cmd.Wait() // the log has the cause
	}()
	if err := s.awaitLogin(ctx, data); err != nil {
		return nil, errors.Join(fmt.Errorf("a temporary server did not start: %w: %s", err, c.Log()), s.Stop())
	}
	return s, nil
}

func (s *Server) awaitLogin(ctx context.Context, data string) error {
	p := postmaster.Process{Process: s.process, Data: data}
	return dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		select {
		case <-s.exited:
			return false, "", postmaster.ErrExited
		default:
			pid, _ := postmaster.ReadPIDFile(data)
			return pid == p.Pid && p.Phase() == "ready", "it is not accepting connections yet", nil
		}
	})
}

func (c *Config) logFile() string { return filepath.Join(c.Dir, "server.log") }

// Log returns the end of the server's output.
func (c *Config) Log() string {
	text, _ := os.ReadFile(c.logFile()) // a server that did not start may have none
	return model.LastLines(string(text), 600)
}

// Connect logs in to a database.
func (s *Server) Connect(ctx context.Context, database string) (*session.Client, error) {
	return Connect(ctx, s.Dir, s.role, database)
}

// Connect logs in to a database of the private server whose socket is in dir.
func Connect(ctx context.Context, dir, role, database string) (*session.Client, error) {
	cfg, err := pgconn.ParseConfig("host=/ port=" + Port + " user=nobody sslmode=disable passfile=/dev/null")
	if err != nil {
		return nil, err
	}
	cfg.Host, cfg.User, cfg.Database, cfg.Fallbacks = dir, role, database, nil
	cfg.RuntimeParams = map[string]string{
		"application_name": session.ApplicationName, "client_encoding": "UTF8", "options": SessionOptions,
		"search_path": "pg_catalog", "standard_conforming_strings": "on",
		"default_transaction_isolation": "read committed",
	}
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return nil, err
	}
	return &session.Client{Conn: conn, Addr: dir, Database: database}, nil
}

// Query runs statements in a session of their own; see session.Client.Query.
func (s *Server) Query(ctx context.Context, database, sql string, v any) error {
	c, err := s.Connect(ctx, database)
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Query(ctx, sql, v)
}

// shutdownLimit is ample for the checkpoint of a server with few buffers.
const shutdownLimit = 2 * time.Minute

// Stop shuts the server down cleanly, whatever has become of the caller's context.
func (s *Server) Stop() error {
	_ = s.process.Signal(syscall.SIGINT) // it may have exited
	select {
	case <-s.exited:
		return nil
	case <-time.After(shutdownLimit):
	}
	_ = s.process.Signal(syscall.SIGQUIT)
	<-s.exited
	return fmt.Errorf("a temporary server did not shut down within %s: %s", shutdownLimit, s.Log())
}
