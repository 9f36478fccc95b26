package redis

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"ferryman/dbhooks"
	"ferryman/internal/host/child"
)

// omittedInScratch lists the directives that a scratch server omits, because they would touch the
// real server's resources or expose the temporary one.
var omittedInScratch = []string{"bind", "dir", "replicaof", "unixsocket", "unixsocketperm", "unixsocketgroup",
	"pidfile", "logfile", "syslog-enabled"}

var errScratchExited = errors.New("the temporary server exited")

// scratch is a temporary server that only this process can reach.
type scratch struct {
	lines  []directive // its configuration
	socket string
	stop   func() // kills it and removes its files

	exited chan struct{}
	output bytes.Buffer // may be read once exited is closed
}

// startScratch starts a scratch server that loads the files in dataDir, or none if that is empty.
func (e *Engine) startScratch(ctx context.Context, program string, lines []directive, dataDir string) (*scratch, error) {
	dir, err := os.MkdirTemp("", "ferryman-trial-")
	if err != nil {
		return nil, err
	}
	s := &scratch{socket: filepath.Join(dir, "s"), exited: make(chan struct{})}
	s.lines = slices.DeleteFunc(withAbsolutePaths(lines, e.cfg.Dir), func(d directive) bool {
		return slices.Contains(omittedInScratch, canonicalName(d.name))
	})
	add := func(name, value string) { s.lines = append(s.lines, directive{name: name, args: []string{value}}) }
	if port, ok := lastDirective(s.lines, "tls-port"); ok && port.value() != "0" {
		add("tls-cluster", "yes") // makes it load its certificates without a port
	}
	add("appendonly", "no")
	add("port", "0")
	add("tls-port", "0")
	add("dir", cmp.Or(dataDir, dir))
	add("unixsocket", s.socket)
	config := filepath.Join(dir, configName)
	ctx, cancel := context.WithCancel(ctx)
	cmd := scratchCommand(ctx, program, config)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &s.output, &s.output
	if err = dbhooks.WriteFile(config, render(s.lines), 0o600); err == nil {
		err = cmd.StartExpendable()
	}
	if err != nil {
		cancel()
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	go func() {
		_ = cmd.Wait() // the output is more informative
		close(s.exited)
	}()
	s.stop = func() {
		cancel()
		<-s.exited
		_ = os.RemoveAll(dir)
	}
	return s, nil
}

// scratchCommand returns a command that dies with the agent.
func scratchCommand(ctx context.Context, program, file string) *child.Cmd {
	cmd := child.Command(ctx, child.Options{OnParentDeath: syscall.SIGKILL}, program, file)
	cmd.Env = environment
	return cmd
}

// connect waits until the server responds. It fails with errScratchExited if it never will.
func (s *scratch) connect(ctx context.Context, cfg dbhooks.Config) (*client, error) {
	err := dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		select {
		case <-s.exited:
			return false, "", errScratchExited
		default:
			return responds(ctx, s.socket), "the temporary server is not responding", nil
		}
	})
	if err != nil {
		return nil, err
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", s.socket)
	if err != nil {
		return nil, err
	}
	return newClient(conn, cfg.Username, cfg.CurrentPassword()), nil
}

// responds reports whether the server replies. It listens before it has loaded its users and
// modules.
func responds(ctx context.Context, socket string) bool {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_, err = conn.Write([]byte("PING\r\n"))
	if err == nil {
		_, err = conn.Read(make([]byte, 1)) // NOAUTH also counts as a reply
	}
	return err == nil
}
