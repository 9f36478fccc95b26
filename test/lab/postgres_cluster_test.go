//go:build lab

package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/internal/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Debian's PostgreSQL on hosts with systemd, made a cluster by the commands of
// docs/postgresql/manual-setup.md as they are written there.

// setupGuide are what a section of docs/postgresql/manual-setup.md has one type, block by block.
func setupGuide(t *testing.T, section string) []string {
	t.Helper()
	return guideBlocks(t, "postgresql/manual-setup.md", section)
}

// guideBlocks are those of a page.
func guideBlocks(t *testing.T, page, section string) (blocks []string) {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join("..", "..", "docs", page))
	if err != nil {
		t.Fatal(err)
	}
	_, text, found := strings.Cut(string(raw), "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	if !found {
		t.Fatalf("docs/%s has no section %q", page, section)
	}
	for {
		_, rest, more := strings.Cut(text, "```sh\n")
		if !more {
			return blocks
		}
		block, after, _ := strings.Cut(rest, "```")
		blocks, text = append(blocks, block), after
	}
}

// ownerPassword is the one that the page has.
const ownerPassword = "a password of yours"

// postgresCluster is a lab whose hosts have Debian's PostgreSQL.
type postgresCluster struct{ labCluster }

func newPostgresCluster(t *testing.T) postgresCluster {
	t.Helper()
	return postgresCluster{newLabCluster(t)}
}

// copyPackage is the name that the page has for the package, where the hosts have it.
func (s postgresCluster) copyPackage(t *testing.T, host string) {
	t.Helper()
	s.copy(t, host, "/srv/ferryman_0.1.1_amd64.deb", deb(t))
}

// inSrv is where a person types what the page has.
const inSrv = "cd /srv; export DEBIAN_FRONTEND=noninteractive\n"

// runInSrv runs a block of the page on a host.
func (s postgresCluster) runInSrv(t *testing.T, host, block string) string {
	t.Helper()
	return s.run(t, host, inSrv+block)
}

// token is one that a member gives out, once it has elected a leader.
func (s postgresCluster) token(t *testing.T) string {
	t.Helper()
	return s.run(t, labHosts[0], "timeout 30 sh -c 'until ferryman certs token 2>/dev/null; do sleep 0.1; done'")
}

// bootstrap follows the page: every host, all at once, then the first, then the others.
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
		t.Logf("%s: %s", h, out[i])
	}
	if err := errors.Join(failed...); err != nil {
		t.Fatal(err)
	}
	s.runInSrv(t, labHosts[0], first)
	for _, h := range labHosts[1:] {
		s.runInSrv(t, h, strings.ReplaceAll(others, "TOKEN", s.token(t)))
	}
}

// setDatabase has the next generation of the page's document accepted, with more of the database in it,
// and returns when the cluster has arrived there.
func (s postgresCluster) setDatabase(t *testing.T, database string) model.Report {
	t.Helper()
	next := s.currentReport(t).State.Accepted.Document.Generation + 1
	for _, h := range labHosts {
		s.put(t, h, map[string]string{"/etc/ferryman/next.yaml": fmt.Sprintf("cluster: orders\ngeneration: %d\nnodes: %d\n"+
			"rollout: {canary: 0, minHealthy: 1s}\ndatabase: {engine: postgresql, failover: {mode: automatic}%s}\n", next, len(labHosts), database)})
		s.run(t, h, "mv /etc/ferryman/next.yaml /etc/ferryman/desired.yaml") // in place, it might wait
	}
	harness.Slow.Until(t, fmt.Sprintf("generation %d is accepted", next), func() error {
		if got := s.currentReport(t).State.Accepted.Document.Generation; got != next {
			return fmt.Errorf("it is %d", got)
		}
		return nil
	})
	return s.awaitHealthy(t)
}

// synchronous has every acknowledged write on two hosts.
const synchronous = ", durability: required"

// sql asks the database of a host as its owner, from within.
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

// awaitConfirmedFailover is that of any site. After three failovers within minutes the next one takes a person's
// word.
func (s postgresCluster) awaitConfirmedFailover(t *testing.T, rec *harness.Recorder, before model.Report) model.Report {
	t.Helper()
	harness.Slow.Until(t, "a failover, or the question whether there is to be one", func() error {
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

// pgHome has pgData, and what the engine keeps beside that.
const pgHome = "/var/lib/postgresql/15"

// mustSQL runs statements, each in a transaction of its own, and returns what the last one says.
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

// awaitSQL waits until the database of a host says yes to a query.
func (s postgresCluster) awaitSQL(t *testing.T, host, query string) {
	t.Helper()
	harness.Slow.Until(t, host+": "+query, func() error {
		if out := s.sql(host, query); out != "t" {
			return fmt.Errorf("it says %q", out)
		}
		return nil
	})
}

// inBackground runs a program on a host as the owner of the database, in a unit of that name.
func (s postgresCluster) inBackground(t *testing.T, host, name, program string) (stop func()) {
	t.Helper()
	return s.runUndoable(t, host, "systemd-run -q --collect --uid=postgres --unit="+name+" "+program,
		"systemctl stop "+name+" || true") // it may have ended
}

// suspendBackend stops the process of a host's server that pg_stat_activity shows under a condition.
func (s postgresCluster) suspendBackend(t *testing.T, host, condition string) (pid string, resume func()) {
	t.Helper()
	s.awaitSQL(t, host, "select count(*) = 1 from pg_stat_activity where "+condition)
	pid = s.mustSQL(t, host, "select pid from pg_stat_activity where "+condition)
	return pid, s.runUndoable(t, host, "kill -STOP "+pid, "kill -CONT "+pid+" || true")
}

const walReceiver = "backend_type = 'walreceiver'"

// keepDatabaseDown stops the database of a host so that its agent, which goes on to vote, cannot start it.
func (s postgresCluster) keepDatabaseDown(t *testing.T, host string) (release func()) {
	t.Helper()
	const auto = pgData + "/postgresql.auto.conf"
	return s.runUndoable(t, host, "echo \"shared_preload_libraries = 'nope'\" >>"+auto+"; systemctl stop "+instance,
		"sed -i /nope/d "+auto+"; systemctl start "+instance)
}

// switchSegments are statements that use up so many segments of WAL, with next to no work.
func switchSegments(n int) []string {
	return slices.Repeat([]string{"select pg_logical_emit_message(false, '', ''), pg_switch_wal()"}, n)
}
