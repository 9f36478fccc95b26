//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// majorTimeout covers the installation of a package, or a clone, on a busy machine.
const majorTimeout = 4 * time.Minute

// majorTest is a PostgreSQL 15 cluster that can upgrade to 17, with a client that records its
// acknowledged rows.
type majorTest struct {
	postgresCluster
	old, next debVersion
	tables    *generatedSchema
	visitor   *harness.Visitor

	mu           sync.Mutex
	acknowledged []int
}

func newMajorTest(t *testing.T) *majorTest {
	t.Helper()
	m := &majorTest{postgresCluster: newPostgresCluster(t)}
	m.logUnitsOnFailure(t)
	m.old, _ = m.availableVersions(t)
	m.next = debVersion(m.run(t, "n1", "apt-cache madison postgresql-17 | cut -d'|' -f2"))
	return m
}

// mountDisks returns a script that makes the directories mount points, also after a reboot. Hard
// links and renames do not cross them.
func mountDisks(dirs ...string) string {
	return `for dir in ` + strings.Join(dirs, " ") + `; do
		install -d -o postgres -g postgres -m 700 /disks$dir $dir
		echo "/disks$dir $dir none bind" >>/etc/fstab; mount --bind /disks$dir $dir
	done
	`
}

// desiredStateScript returns a script that writes the first desired state, with more keys of the
// database.
func (m *majorTest) desiredStateScript(database string) string {
	if !strings.Contains(database, "tls:") {
		database += ", tls: {managed: false}"
	}
	return fmt.Sprintf(`echo postgresql-15 >>/etc/ferryman/packages
cat >/etc/ferryman/desired.yaml <<END
cluster: orders
generation: 1
nodes: 3
database: {engine: postgresql, version: %q, durability: required, failover: {mode: automatic}%s}
rollout: {canary: 0, minHealthy: 1s}
releases:
  postgresql/%s: {package: {name: postgresql-15, version: %s}}
END
`, m.old.number(), database, m.old.number(), m.old)
}

// toPrimary precedes a client program that connects to the primary from any host.
const toPrimary = "env PGPASSWORD='" + ownerPassword + "' PGUSER=postgres PGHOST=n1,n2,n3 PGCONNECT_TIMEOUT=2 " +
	"PGTARGETSESSIONATTRS=read-write "

// fill creates the tables, some of them in the tablespace /srv/ts, and a generated schema of the
// given size. It then starts the client and the visitor.
func (m *majorTest) fill(t *testing.T, tables int) {
	t.Helper()
	m.tables = m.createSchema(t, harness.PrimaryHost(m.currentReport(t)), tables)
	m.run(t, "n1", toPrimary+`psql -Xq -vON_ERROR_STOP=1 -c "create tablespace ts location '/srv/ts'" \
		-c 'create extension amcheck' -c 'create table acknowledged (n int primary key) tablespace ts'
		`+toPrimary+"pgbench -iq --index-tablespace=ts")
	var writer sync.WaitGroup
	t.Cleanup(writer.Wait)
	writer.Go(func() {
		var conn *pgx.Conn
		pace := time.NewTicker(50 * time.Millisecond)
		defer pace.Stop()
		for n := 0; t.Context().Err() == nil; n++ {
			<-pace.C
			var err error
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			if conn == nil {
				conn, err = connectTo(ctx, "read-write", labHosts...)
			}
			if err == nil {
				if _, err = conn.Exec(ctx, fmt.Sprintf("insert into acknowledged values (%d)", n)); err != nil {
					_ = conn.Close(ctx)
					conn = nil
				}
			}
			if cancel(); err == nil {
				m.mu.Lock()
				m.acknowledged = append(m.acknowledged, n)
				m.mu.Unlock()
			}
		}
	})
	m.visitor = m.visit(t, harness.Postgres(ownerPassword))
}

func connectTo(ctx context.Context, attributes string, hosts ...string) (*pgx.Conn, error) {
	var addresses []string
	for _, host := range hosts {
		addresses = append(addresses, addressOf(host))
	}
	return pgx.Connect(ctx, fmt.Sprintf("host=%s user=postgres password='%s' sslmode=disable connect_timeout=1 "+
		"target_session_attrs=%s", strings.Join(addresses, ","), ownerPassword, attributes))
}

func (m *majorTest) written() []int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.acknowledged)
}

// settledVersion returns the version that all nodes run, except the reserve: the replica that stays
// on the old version to allow an undo. It returns an error if a node is not serving, or if the
// cluster has work left that needs no operator.
func settledVersion(r model.Report) (version string, err error) {
	s, major := r.State, r.State.Major
	awaitsOperator := major.In(model.MajorFailed) || major.In(model.MajorRehearsed) && major.Approved.IsZero()
	switch {
	case major.Open() && !awaitsOperator && !major.In(model.MajorReversible):
		return "", fmt.Errorf("the upgrade is in phase %s", major.Phase)
	case s.Stale() || s.Rollout.Open() && !awaitsOperator || s.Switchover != nil || s.Failover != nil:
		return "", errors.New("the cluster is changing")
	}
	version = instanceOn(r, harness.PrimaryHost(r)).Version
	for id, member := range s.Members {
		switch in, host := instanceOn(r, member.Name), r.View.Nodes[id].Status.Host; {
		case !r.View.Nodes[id].Reachable || !r.View.Nodes[id].CaughtUp || member.Want != model.WantActive:
			return "", fmt.Errorf("%s is unreachable or not active", member.Name)
		case len(s.Turns) > 0 || major.In(model.MajorComplete) && (host == nil || host.Relocates):
			return "", errors.New("the hosts are being relocated")
		case major.IsReserve(id):
			if in.Reserve == nil || in.Reserve.Checked.IsZero() || in.Reserve.Problem != "" {
				return "", fmt.Errorf("the reserve %s reports %+v", member.Name, in.Reserve)
			}
		case major != nil && major.Nodes[id] != "":
			return "", fmt.Errorf("%s is in stage %s", member.Name, major.Nodes[id])
		case in.Version != version || !in.Writable && !in.Streaming || in.Writable != (id == s.Primary.Node):
			return "", fmt.Errorf("%s runs %q: %s", member.Name, in.Version, in.Reason)
		}
	}
	return version, nil
}

// awaitSettled waits until the cluster has settled on a version, and verifies its data.
func (m *majorTest) awaitSettled(t *testing.T, want debVersion) model.Report {
	t.Helper()
	w := harness.Wait{Timeout: majorTimeout, Interval: harness.Slow.Interval}
	r := m.awaitWith(t, w, "the cluster has settled on "+want.number(), func(r model.Report) error {
		if got, err := settledVersion(r); got != want.number() {
			return fmt.Errorf("the cluster runs %q (%w)", got, err)
		}
		return nil
	})
	m.verify(t, r)
	return r
}

// verify waits for a new write. On each node but the reserve it then looks for every acknowledged
// row, checks pgbench's sums and the generated schema, and runs pg_amcheck.
func (m *majorTest) verify(t *testing.T, r model.Report) {
	t.Helper()
	before := len(m.written())
	harness.Slow.Until(t, "a write is acknowledged", func() error {
		if len(m.written()) == before {
			return errors.New("none yet")
		}
		return nil
	})
	want := m.written()
	for id, member := range r.State.Members {
		if r.State.Major.IsReserve(id) {
			continue
		}
		harness.Slow.Until(t, fmt.Sprintf("%s has all %d rows", member.Name, len(want)), func() error {
			conn, err := connectTo(t.Context(), "any", member.Name)
			if err != nil {
				return err
			}
			defer conn.Close(t.Context())
			var missing []int
			var balanced bool
			err = conn.QueryRow(t.Context(), `select array(select unnest($1::int[]) except table acknowledged),
				(select sum(abalance) from pgbench_accounts) = (select coalesce(sum(delta), 0) from pgbench_history)`,
				want).Scan(&missing, &balanced)
			if err == nil && (len(missing) > 0 || !balanced) {
				err = fmt.Errorf("rows %v are missing; pgbench's sums agree: %t", missing, balanced)
			}
			return err
		})
		m.tables.compare(t, member.Name)
		m.run(t, member.Name, toPrimary+"PGTARGETSESSIONATTRS=any PGHOST="+member.Name+
			" $(ls /usr/lib/postgresql/*/bin/pg_amcheck | tail -n 1) --heapallindexed postgres")
	}
}
