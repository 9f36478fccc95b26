//go:build lab

package lab

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// This file creates a cluster of Debian's PostgreSQL with the unmodified commands of
// docs/postgresql/manual-setup.md.

// setupGuide returns the shell code blocks of a section of docs/postgresql/manual-setup.md. A new
// cluster admits the tests' plaintext clients.
func setupGuide(t *testing.T, section string) []string {
	t.Helper()
	blocks := guideBlocks(t, "postgresql/manual-setup.md", section)
	if section == "New cluster" {
		blocks[0] = withoutTLS(blocks[0])
	}
	return blocks
}

// ownerPassword is the password that the guide uses.
const ownerPassword = "a password of yours"

// postgresCluster is a lab whose hosts have Debian's PostgreSQL.
type postgresCluster struct{ labCluster }

func newPostgresCluster(t *testing.T) postgresCluster {
	t.Helper()
	return postgresCluster{newLabCluster(t)}
}

// copyPackage copies the Ferryman package to a host, under the name that the guide uses.
func (s postgresCluster) copyPackage(t *testing.T, host string) {
	t.Helper()
	s.copy(t, host, "/srv/ferryman_0.1.1_amd64.deb", deb(t))
}

// inSrv changes to the directory in which a guide's commands run.
const inSrv = "cd /srv; export DEBIAN_FRONTEND=noninteractive\n"

// runInSrv runs a block of a guide on a host.
func (s postgresCluster) runInSrv(t *testing.T, host, block string) string {
	t.Helper()
	return s.run(t, host, inSrv+block)
}

// token returns a join token, waiting for a Raft leader if necessary.
func (s postgresCluster) token(t *testing.T) string {
	t.Helper()
	return s.run(t, labHosts[0], "timeout 30 sh -c 'until ferryman certs token 2>/dev/null; do sleep 0.1; done'")
}

// bootstrap runs three scripts: every on all hosts at once, then first on the first host, and then
// others on each remaining host.
func (s postgresCluster) bootstrap(t *testing.T, every, first, others string) {
	t.Helper()
	out, failed := make([]string, len(labHosts)), make([]error, len(labHosts))
	var hosts sync.WaitGroup
	for i, h := range labHosts {
		s.copyPackage(t, h)
		hosts.Go(func() { out[i], failed[i] = s.try(h, "sh", "-euc", inSrv+every) })
	}
	hosts.Wait()
	for i, h := range labHosts {
		if failed[i] != nil {
			t.Fatalf("%s: %v: %s", h, failed[i], out[i])
		}
	}
	s.runInSrv(t, labHosts[0], first)
	for _, h := range labHosts[1:] {
		s.runInSrv(t, h, strings.ReplaceAll(others, "TOKEN", s.token(t)))
	}
}

// setDatabase publishes a desired state with additional keys under database, and waits until the
// cluster is healthy.
func (s postgresCluster) setDatabase(t *testing.T, database string) model.Report {
	t.Helper()
	next := s.currentReport(t).State.Accepted.Document.Generation + 1
	for _, h := range labHosts {
		s.put(t, h, map[string]string{"/etc/ferryman/next.yaml": fmt.Sprintf("cluster: orders\ngeneration: %d\nnodes: %d\n"+
			"rollout: {canary: 0, minHealthy: 1s}\ndatabase: {engine: postgresql, failover: {mode: automatic}%s}\n", next, len(labHosts), database)})
		s.run(t, h, "mv /etc/ferryman/next.yaml /etc/ferryman/desired.yaml") // a rename is noticed at once
	}
	harness.Slow.Until(t, fmt.Sprintf("generation %d is accepted", next), func() error {
		if got := s.currentReport(t).State.Accepted.Document.Generation; got != next {
			return fmt.Errorf("it is %d", got)
		}
		return nil
	})
	return s.awaitHealthy(t)
}

// synchronous makes commits wait for one standby.
const synchronous = ", durability: required"

// sql runs a query on a host as postgres, and returns its output or error message.
func (s postgresCluster) sql(host, query string) string {
	out, _ := s.try(host, "runuser", "-u", "postgres", "--", "psql", "-XAtq", "-d", "postgres", "-c", query)
	return strings.TrimSpace(out)
}

// checkReadOnly checks for one lease that a host's server is read-only or not accepting
// connections.
func (s postgresCluster) checkReadOnly(t *testing.T, host, when string) {
	t.Helper()
	began := time.Now()
	harness.Slow.Until(t, host+" stays read-only "+when, func() error {
		inRecovery := s.sql(host, "select pg_is_in_recovery()")
		if inRecovery == "f" {
			t.Fatalf("%s is writable %s", host, when)
		}
		if inRecovery != "t" && time.Since(began) < model.DefaultLeaseTTL.Std() {
			return errors.New(inRecovery)
		}
		return nil
	})
}

// awaitConfirmedFailover is like awaitNewPrimary, but confirms the failover if the cluster has
// reached its limit of three.
func (s postgresCluster) awaitConfirmedFailover(t *testing.T, rec *harness.Recorder, before model.Report) model.Report {
	t.Helper()
	harness.Slow.Until(t, "a failover happens or asks for confirmation", func() error {
		r, err := s.report(t.Context())
		if err != nil || r.State.Primary.Epoch != before.State.Primary.Epoch {
			return err
		}
		if !slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool { return w.Code == "flapping" }) {
			return errors.New("neither yet")
		}
		out, err := s.try(harness.Replicas(before)[0], "ferryman", "failover")
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		return err
	})
	return s.labCluster.awaitNewPrimary(t, rec, before)
}

// pgHome contains pgData and the engine's own files.
const pgHome = "/var/lib/postgresql/15"

// mustSQL runs each statement in its own transaction, and returns the last line of output.
func (s postgresCluster) mustSQL(t *testing.T, host string, statements ...string) string {
	t.Helper()
	psql := []string{"exec", host, "timeout", fmt.Sprint(sandbox.Timeout.Seconds()),
		"runuser", "-u", "postgres", "--", "psql", "-XAtq", "-vON_ERROR_STOP=1"}
	for _, statement := range statements {
		psql = append(psql, "-c", statement)
	}
	out := s.lab(t, psql...)
	return out[strings.LastIndexByte(out, '\n')+1:]
}

// awaitSQL waits until a query returns true on a host.
func (s postgresCluster) awaitSQL(t *testing.T, host, query string) {
	t.Helper()
	harness.Slow.Until(t, host+": "+query, func() error {
		if out := s.sql(host, query); out != "t" {
			return fmt.Errorf("the query returned %q", out)
		}
		return nil
	})
}

// inBackground runs a program on a host as postgres, in a transient unit with the given name.
func (s postgresCluster) inBackground(t *testing.T, host, name, program string) (stop func()) {
	t.Helper()
	return s.runUndoable(t, host, "systemd-run -q --collect --uid=postgres --unit="+name+" "+program,
		"systemctl stop "+name+" || true") // it may have exited
}

// suspendBackend sends SIGSTOP to the one process in pg_stat_activity that matches a condition.
func (s postgresCluster) suspendBackend(t *testing.T, host, condition string) (pid string, resume func()) {
	t.Helper()
	s.awaitSQL(t, host, "select count(*) = 1 from pg_stat_activity where "+condition)
	pid = s.mustSQL(t, host, "select pid from pg_stat_activity where "+condition)
	return pid, s.runUndoable(t, host, "kill -STOP "+pid, "kill -CONT "+pid+" || true")
}

const walReceiver = "backend_type = 'walreceiver'"

// keepDatabaseDown stops a host's database and keeps it from starting. The agent remains a voter.
func (s postgresCluster) keepDatabaseDown(t *testing.T, host string) (release func()) {
	t.Helper()
	const auto = pgData + "/postgresql.auto.conf"
	return s.runUndoable(t, host, "echo \"shared_preload_libraries = 'nope'\" >>"+auto+"; systemctl stop "+instance,
		"sed -i /nope/d "+auto+"; systemctl start "+instance)
}

// switchSegments returns statements that cheaply use up n WAL segments.
func switchSegments(n int) []string {
	return slices.Repeat([]string{"select pg_logical_emit_message(false, '', ''), pg_switch_wal()"}, n)
}
