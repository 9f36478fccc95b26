//go:build lab

package lab

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Debian's postgresql.service starts nothing itself. A generator adds an instance of
// postgresql@.service for each cluster. The lab's image has this one.

const (
	instance = "postgresql@15-main"
	pgData   = "/var/lib/postgresql/15/main"
)

var postgresqlFiles = map[string]string{
	"/etc/ferryman/agent.yaml": `node: {name: NAME, address: "NAME:7440"}
join: ["n1:7440", "n2:7440", "n3:7440"]
source: {url: "http://api:7480"}
database: {engine: exec, exec: /usr/local/lib/ferryman/postgresql, address: "ADDRESS:5432", data_dir: ` + pgData + `, supervisor: systemd, unit: ` + instance + `.service}
`,
}

var witnessFiles = map[string]string{
	"/etc/ferryman/agent.yaml": `node: {name: NAME, address: "NAME:7440", witness: true}
join: ["n1:7440", "n2:7440", "n3:7440"]
source: {url: "http://api:7480"}
`,
}

// With automatic failover, Debian's PostgreSQL accepts writes only while its agent holds a lease.
// The cluster has one database and two witnesses.
func TestPostgreSQLUnitStartsReadOnly(t *testing.T) {
	s := newLabCluster(t)
	s.bootstrapWithWitnesses(t)
	runScenarios(t, []scenario{
		{"the postmaster is killed", s.killPostmasterWithAgent},
		{"a reboot without an agent", s.startPostgreSQLWithoutAgent},
		{"setup is removed", s.removeSetup},
	}...)
}

// sqlOnN1 runs a query on n1 as postgres.
func (s labCluster) sqlOnN1(query string) string {
	out, _ := s.try("n1", "runuser", "-u", "postgres", "--", "psql", "-XAtq", "-d", "postgres", "-c", query)
	return strings.TrimSpace(out)
}

// awaitNthWrite waits until the database accepts a write, and then has n rows.
func (s labCluster) awaitNthWrite(t *testing.T, n int) {
	t.Helper()
	harness.Fast.Until(t, "PostgreSQL accepts a write", func() error {
		if out := s.sqlOnN1("insert into kept values (1); select count(*) from kept"); out != fmt.Sprint(n) {
			return fmt.Errorf("got %q; want %d rows", out, n)
		}
		return nil
	})
}

// checkStandby waits until the database responds, and checks that it is read-only.
func (s labCluster) checkStandby(t *testing.T, when string) {
	t.Helper()
	out := ""
	harness.Fast.Until(t, "PostgreSQL responds "+when, func() error {
		if out = s.sqlOnN1("select pg_is_in_recovery()"); out != "t" && out != "f" {
			return errors.New(out)
		}
		return nil
	})
	if write := s.sqlOnN1("insert into kept values (0)"); out != "t" || !strings.Contains(write, "read-only transaction") {
		t.Errorf("PostgreSQL %s: pg_is_in_recovery() returns %q and a write %q; want t and a read-only error", when, out, write)
	}
}

// bootstrapWithWitnesses creates a cluster that adopts the database that Debian started on n1.
func (s labCluster) bootstrapWithWitnesses(t *testing.T) {
	t.Helper()
	if out := s.sqlOnN1("create table kept (n int)"); out != "" {
		t.Fatalf("PostgreSQL, as Debian starts it at boot: %s", out)
	}
	s.awaitNthWrite(t, 1)
	files := map[string]string{}
	maps.Copy(files, serverFiles)
	files["/etc/ferryman/desired.yaml"] = "cluster: orders\ngeneration: 1\nnodes: 1\ndatabase: {engine: exec, failover: {mode: automatic}}\n"
	s.installAPIServer(t, files)
	s.run(t, "api", startServer)
	file, hook := deb(t), filepath.Join("testdata", "postgresql")
	for _, h := range labHosts {
		s.copy(t, h, "/srv/ferryman.deb", file)
		s.run(t, h, aptInstall+"/srv/ferryman.deb >/dev/null 2>&1")
		if h == "n1" {
			s.put(t, h, postgresqlFiles)
			s.run(t, h, "mkdir -p /usr/local/lib/ferryman")
			s.copy(t, h, "/usr/local/lib/ferryman/postgresql", hook)
			s.run(t, h, `chmod 755 /usr/local/lib/ferryman/postgresql; chgrp -R ferryman /etc/ferryman`)
			if out, err := s.try(h, "sh", "-c", "sed s/@15-main// /etc/ferryman/agent.yaml >/root/agent.yaml; ferryman setup --config /root/agent.yaml"); err == nil || !strings.Contains(out, "Type=oneshot") {
				t.Errorf("setup did not refuse the oneshot unit postgresql.service: %v: %s", err, out)
			}
			t.Log(s.run(t, h, "ferryman setup"))
			s.run(t, h, "systemctl restart "+instance)
			s.checkStandby(t, "once set up, and restarted")
			s.run(t, h, "runuser -u postgres -- ferryman init orders && systemctl enable --now ferryman")
			continue
		}
		s.put(t, h, witnessFiles)
		token := s.run(t, "n1", "timeout 30 sh -c 'until ferryman certs token 2>/dev/null; do sleep 0.1; done'")
		s.run(t, h, "chgrp -R ferryman /etc/ferryman; echo '"+token+"' | runuser -u ferryman -- ferryman join && systemctl enable --now ferryman")
	}
	s.run(t, "n1", "timeout 30 sh -c 'until ferryman adopt n1; do sleep 0.1; done'")
	s.awaitNthWrite(t, 2)
	s.awaitLease(t)
}

// awaitLease waits until the database holds a lease.
func (s labCluster) awaitLease(t *testing.T) {
	t.Helper()
	s.awaitWith(t, harness.Fast, "automatic failover is active", func(r model.Report) error {
		if n := r.View.Nodes[r.State.Primary.Node]; !r.State.Primary.Lease.Enforced || n.Status.Lease == nil {
			return fmt.Errorf("the lease is %+v, and the primary reports %+v", r.State.Primary.Lease, n.Status.Lease)
		}
		return nil
	})
}

// killPostmasterWithAgent kills the postmaster. The agent must restart it and hold a lease again.
func (s labCluster) killPostmasterWithAgent(t *testing.T) {
	before := s.unitProperty(t, "n1", instance, "InvocationID")
	s.run(t, "n1", "kill -9 $(systemctl show --value --property=MainPID "+instance+")")
	s.awaitNthWrite(t, 3)
	if now := s.unitProperty(t, "n1", instance, "InvocationID"); now == before {
		t.Error("the database was not restarted")
	}
	s.checkNoSystemdRestart(t, "n1", instance)
	s.awaitLease(t)
}

// startPostgreSQLWithoutAgent reboots the host without its agent. Whether systemd or an operator
// starts the database, it must be read-only.
func (s labCluster) startPostgreSQLWithoutAgent(t *testing.T) {
	s.run(t, "n1", "systemctl disable ferryman")
	s.rebootAndAwaitBoot(t, "n1")
	s.checkStandby(t, "after a reboot without an agent")
	for _, start := range []string{
		"systemctl restart postgresql",
		"systemctl stop postgresql; systemctl start postgresql",
		"systemctl stop " + instance + "; systemctl start " + instance,
		"pg_ctlcluster 15 main restart",
	} {
		before := s.unitProperty(t, "n1", instance, "InvocationID")
		s.run(t, "n1", start)
		s.checkStandby(t, "after "+start)
		if now := s.unitProperty(t, "n1", instance, "InvocationID"); now == before {
			t.Errorf("%s did not restart %s", start, instance)
		}
	}
	s.run(t, "n1", "systemctl reload postgresql")
	s.checkStandby(t, "after systemctl reload postgresql")
	s.run(t, "n1", "kill -9 $(systemctl show --value --property=MainPID "+instance+")")
	harness.Fast.Until(t, "the unit has failed", func() error {
		if got := s.unitProperty(t, "n1", instance, "ActiveState"); got != "failed" {
			return errors.New("it is " + got)
		}
		return nil
	})
	s.run(t, "n1", "systemctl start "+instance)
	s.checkStandby(t, "after a kill, and systemctl start")
	s.run(t, "n1", "systemctl enable --now ferryman")
	s.awaitNthWrite(t, 4)
	s.awaitLease(t)
}

// removeSetup runs `ferryman setup --remove`, which must restore Debian's units.
func (s labCluster) removeSetup(t *testing.T) {
	s.run(t, "n1", "systemctl disable --now ferryman; systemctl stop ferryman-guard")
	t.Log(s.run(t, "n1", "ferryman setup --remove"))
	if left, err := os.ReadDir(filepath.Join(s.lab(t, "root", "n1"), "etc/systemd/system", instance+".service.d")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("left behind: %v, %v", left, err)
	}
	s.rebootAndAwaitBoot(t, "n1")
	s.awaitNthWrite(t, 5)
	if got := s.unitProperty(t, "n1", instance, "Type"); got != "forking" {
		t.Errorf("Type of the unit is %s", got)
	}
}
