package postgres_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/model"
)

// libpqFindsPrimary connects with psql, which tries the other node first. Unlike pgx, libpq gives
// up at a server that rejects the login.
func libpqFindsPrimary(other, primary *instance) *exec.Cmd {
	host, first, _ := net.SplitHostPort(other.cfg.Address)
	_, second, _ := net.SplitHostPort(primary.cfg.Address)
	return exec.Command(filepath.Join(filepath.Dir(primary.cfg.Program), "psql"), "-XAtwc", "select", fmt.Sprintf(
		"host=%s,%[1]s port=%s,%s user=app password=secret dbname=postgres target_session_attrs=read-write",
		host, first, second))
}

func TestNodeWithoutTheClustersDataDoesNotAnswerClients(t *testing.T) {
	t.Parallel()
	program := server(t)
	primary := newInstance(t, program, nil).bootstrap()
	primary.ask("create role app login password 'secret'")
	for name, prepare := range map[string]func(*instance){
		"new node": func(n *instance) {
			n.start()
			if out, err := libpqFindsPrimary(n, primary).CombinedOutput(); err != nil {
				n.t.Errorf("psql before the clone: %v: %s", err, out)
			}
		},
		"placeholder that an earlier release has started": func(n *instance) {
			n.start()
			succeed(n.t, n.StartPlaceholder(n.t.Context(), n.inData("")))
		},
		"unrelated database": func(n *instance) {
			n.start()
			n.must(model.OpInitialise, model.Args{})
		},
	} {
		t.Run(name, func(t *testing.T) {
			// The command fails, so the primary is copied afterwards.
			output := filepath.Join(t.TempDir(), "psql.out")
			script := filepath.Join(filepath.Dir(output), "connect")
			n := newInstance(t, program, map[string]string{"clone_command": script})
			succeed(t, os.WriteFile(script, fmt.Appendf(nil, "#!/bin/sh\n'%s' >%s 2>&1 && echo connected >%[2]s\nexit 1\n",
				strings.Join(libpqFindsPrimary(n, primary).Args, "' '"), output), 0o700))
			prepare(n)
			n.rejoins(model.OpClone, primary, 1)
			fileHas(t, output, "connected")
			n.answers("select rolname from pg_roles where rolname = 'app'", "app")
		})
	}
}

// Initialise fails if the new database cannot start. A later attempt uses the parameters that were
// configured in between.
func TestInitialiseStartsWithTheLatestParameters(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	n.start()
	taken, err := net.Listen("tcp", n.cfg.Address)
	succeed(t, err)
	if _, err = n.try(model.OpInitialise, model.Args{}); err == nil {
		t.Fatal("initialise succeeded although the port is in use")
	}
	succeed(t, taken.Close())
	<-n.ended
	n.start()
	if in, err := n.Status(t.Context()); err != nil || in.Initialised || !strings.Contains(in.Reason, "failed to start") {
		t.Errorf("got %+v, %v; want no database, and the failed start as the reason", in, err)
	}
	n.must(model.OpConfigure, model.Args{Parameters: map[string]string{"max_connections": "42"}})
	n.must(model.OpInitialise, model.Args{})
	n.must(model.OpPromote, model.Args{Epoch: 1})
	n.answers("show max_connections", "42")
}
