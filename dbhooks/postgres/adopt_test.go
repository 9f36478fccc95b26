package postgres_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/model"
)

// An unmanaged server is distinguished from a cluster member. It keeps its data, its slots and its
// process when it is adopted.
func TestAdoption(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	data := filepath.Join(n.cfg.Dir, "data")
	n.start() // creates the files that an operator would have created
	n.must(model.OpInitialise, model.Args{})
	n.must(model.OpFence, model.Args{})
	<-n.ended
	if err := os.Remove(filepath.Join(n.cfg.Dir, "ferryman-marker.json")); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(data, "standby.signal")); err != nil {
		t.Fatal(err)
	}
	host, port, _ := strings.Cut(n.cfg.Address, ":")
	cmd := exec.Command(n.cfg.Program, "-D", data, "-c", "listen_addresses="+host, "-c", "port="+port, "-c", "unix_socket_directories=")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		_ = cmd.Wait()
		close(ended)
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		<-ended
	})
	n.until("it answers", func(in model.Instance) bool { return in.Writable }) // the version is reported before the server is ready
	n.ask("create table kv (k text); insert into kv values ('theirs'); select pg_create_physical_replication_slot('barman')")

	in := n.until("it tells what adoption means", func(in model.Instance) bool { return in.Adoption != nil })
	if !in.Initialised || !in.Writable || in.Healthy || len(in.Adoption.Wrong) > 0 || !strings.Contains(strings.Join(in.Adoption.Changes, "\n"), "barman") {
		t.Errorf("an existing database: got %+v with %+v; want it writable and not healthy, nothing wrong, and its slot named", in, in.Adoption)
	}
	if _, err := n.try(model.OpInitialise, model.Args{}); err == nil {
		t.Error("initialise: got nil, want it refused where there are data")
	}
	// Each of these would show only at the first fence or restart.
	pidFile := filepath.Join(data, "postmaster.pid")
	pids, err := os.ReadFile(pidFile)
	succeed(t, err)
	expectProblem := func(want string) {
		n.until("adoption is refused: "+want, func(in model.Instance) bool {
			return in.Adoption != nil && strings.Contains(strings.Join(in.Adoption.Wrong, "\n"), want)
		})
	}
	succeed(t, os.Chmod(data, 0o500))
	expectProblem("cannot write to " + data)
	succeed(t, os.Chmod(data, 0o700))
	succeed(t, os.WriteFile(pidFile, nil, 0o600)) // the server is invisible, as in a container
	expectProblem("cannot see the process")
	succeed(t, os.WriteFile(pidFile, pids, 0o600))

	n.must(model.OpPromote, model.Args{Epoch: 1})
	if now := n.until("it is the cluster's", func(in model.Instance) bool { return in.Healthy }); now.PID != cmd.Process.Pid || now.Adoption != nil {
		t.Errorf("adopted: got %+v, want process %d as before", now, cmd.Process.Pid)
	}

	replica := newInstance(t, n.cfg.Program, nil)
	replica.start()
	from := model.Args{Epoch: 1, From: n.cfg.Address}
	replica.must(model.OpClone, from)
	<-replica.ended
	replica.start()
	replica.must(model.OpFollow, from)
	if got := replica.ask("select k from kv"); got != "theirs" {
		t.Errorf("a replica of it has %q", got)
	}
	if got := n.ask("select string_agg(slot_name, ' ') from pg_replication_slots where slot_name = 'barman'"); got != "barman" {
		t.Errorf("its slot: got %q", got)
	}
}

// A clone includes tablespaces, even if preserved data uses the same directory.
func TestTablespacesAreCopied(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	dir := filepath.Join(t.TempDir(), "a=b")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	replica.must(model.OpFence, model.Args{Epoch: 1}) // it would create the tablespace in the same directory
	<-replica.ended
	log, link := filepath.Join(t.TempDir(), "wal"), filepath.Join(replica.cfg.Dir, "data", "pg_wal")
	primary.ask("create tablespace far location '" + dir + "'")
	primary.ask("create table kv (k text) tablespace far; insert into kv values ('there')")
	if err := os.RemoveAll(replica.cfg.Dir); err != nil { // its disk was replaced
		t.Fatal(err)
	}
	replica.start()
	replica.must(model.OpFence, model.Args{})
	<-replica.ended
	if err := errors.Join(os.Rename(link, log), os.Symlink(log, link)); err != nil { // WAL on a separate disk
		t.Fatal(err)
	}
	replica.start()
	from := model.Args{Epoch: 1, From: primary.cfg.Address}
	replica.must(model.OpClone, from)
	<-replica.ended
	replica.start()
	replica.must(model.OpFollow, from)
	if got := replica.ask("select k from kv"); got != "there" {
		t.Errorf("the table in a tablespace: got %q", got)
	}
	if to, err := os.Readlink(link); err != nil || to != log {
		t.Errorf("its log is in %q, %v; want it in %s", to, err, log)
	}
}
