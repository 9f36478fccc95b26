//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// poolerTest is a cluster with the poolers and the application of docs/postgresql/pooler.md.
type poolerTest struct {
	*majorTest
	password string
	// clients are those of another application, and are spread over the poolers.
	clients *harness.PooledClients
}

const acceptVulnerability = "'database.pooler.acceptVulnerabilities=[" + model.PoolerVulnerability + "]'"

func newPoolerTest(t *testing.T) poolerTest {
	t.Helper()
	p := poolerTest{majorTest: newMajorTest(t)}
	t.Cleanup(func() {
		for _, host := range labHosts {
			if t.Failed() {
				out, _ := p.try(host, "journalctl", "-qn30", "-oshort-precise", "-uferryman-pooler")
				t.Logf("the pooler on %s:\n%s", host, out)
			}
		}
	})
	program, err := exec.LookPath("pgbouncer")
	if err == nil {
		err = exec.Command("cp", "-a", filepath.Dir(program), p.lab(t, "root", "n1")+"/shared/pgbouncer").Run()
	}
	if err != nil {
		t.Fatalf("cannot copy PgBouncer to the hosts: %v", err)
	}
	p.bootstrapOlderVersion(t, p.desiredStateScript(", tls: {managed: true}, access: [local all all peer, hostssl all postgres all scram-sha-256]")+
		"echo postgresql-17 >>/etc/ferryman/packages; ln -s /shared/pgbouncer/pgbouncer /usr/local/sbin\n"+
		`echo 'database: {health_listen: ":8008"}' >/etc/ferryman/agent.d/health.yaml`+"\n")
	p.awaitOutput(t, "n1", "review | grep -c 'does not present' || true", "^0")
	guide := guideBlocks(t, "postgresql/pooler.md", "Turn it on")
	p.mustFail(t, "n1", guide[0], model.PoolerVulnerability)
	if _, err := p.connect(t.Context(), "n1", "shop", ""); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a vulnerable PgBouncer listens without consent: %v", err)
	}
	out := p.runInSrv(t, "n1", guide[1]+"\n"+guide[0])
	found := regexp.MustCompile(`postgresql://shop:(\w+)@\S+`).FindStringSubmatch(out)
	if found == nil {
		t.Fatalf("no URL in:\n%s", out)
	}
	p.password = found[1]
	p.onAll(t, "ferryman certs database-ca >/srv/orders-ca.pem")
	p.runInSrv(t, "n1", fmt.Sprintf("psql -Xqc 'create table written (client text, n int)' '%s'", found[0]))
	return p
}

// startPooledClients runs `ferryman app create` on a host, and its clients outside the hosts.
// Those resolve names by the given file, which is replaced only in the lab's mount namespace.
// Unless moreFlags names a proxy, HAProxy runs beside them.
func (s labCluster) startPooledClients(t *testing.T, host, resolverFile, text, moreFlags string) *harness.PooledClients {
	t.Helper()
	ca, own := filepath.Join(t.TempDir(), "ca.pem"), filepath.Join(t.TempDir(), "resolver")
	if err := errors.Join(os.WriteFile(ca, []byte(s.run(t, host, "ferryman certs database-ca")), 0o600),
		os.WriteFile(own, []byte(text), 0o644), syscall.Mount(own, resolverFile, "", syscall.MS_BIND, "")); err != nil {
		t.Fatal(err)
	}
	if moreFlags == "" {
		harness.StartHAProxy(t, s.run(t, host, "ferryman haproxy --poolers")+"\n")
	}
	return harness.StartPooledClients(t, func(flags string) string {
		out := s.run(t, host, "ferryman app create feeds --new-password --yes "+flags+moreFlags)
		url := regexp.MustCompile(`\S*postgresql://\S+`).FindString(out)
		return regexp.MustCompile(`sslrootcert=[^&]+`).ReplaceAllString(url, "sslrootcert="+ca)
	})
}

func (p poolerTest) connect(ctx context.Context, host, role, password string) (*pgx.Conn, error) {
	return pgx.Connect(ctx, fmt.Sprintf("host=%s port=6432 dbname=shop user=%s password='%s' sslmode=require", addressOf(host), role, password))
}

func (p poolerTest) mustConnect(t *testing.T, host string) *pgx.Conn {
	t.Helper()
	conn, err := p.connect(t.Context(), host, "shop", p.password)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// pooledRun is what the clients of some poolers have seen.
type pooledRun struct {
	errors []error
	stall  time.Duration
	// byHost counts the errors by pooler, and interrupted those within a transaction.
	byHost      map[string]int
	interrupted int
}

// during runs work while two clients of each host's pooler write: one keeps its connection, and one
// logs in for each transaction. It waits for a later write of each, and looks for all their rows.
func (p poolerTest) during(t *testing.T, hosts []string, work func()) (run pooledRun) {
	t.Helper()
	var mu sync.Mutex
	var clients sync.WaitGroup
	acknowledged := map[string][]int{}
	run.byHost = map[string]int{}
	ctx, cancel := context.WithCancel(t.Context())
	defer clients.Wait()
	defer cancel()
	for i := range 2 * len(hosts) {
		host, reconnects := hosts[i/2], i%2 == 1
		name := fmt.Sprint(t.Name(), time.Now().UnixNano(), i)
		acknowledged[name] = nil
		clients.Go(func() {
			var conn *pgx.Conn
			pace := time.Tick(map[bool]time.Duration{false: 20 * time.Millisecond, true: 500 * time.Millisecond}[reconnects])
			for n := 0; ctx.Err() == nil; n++ {
				<-pace
				var err error
				began, open := time.Now(), false
				if conn == nil {
					conn, err = p.connect(ctx, host, "shop", p.password)
				}
				if err == nil {
					err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
						open = true
						_, err := tx.Exec(ctx, "insert into written values ($1, $2)", name, n)
						return err
					})
				}
				if conn != nil && (err != nil || reconnects || ctx.Err() != nil) {
					conn.Close(ctx)
					conn = nil
				}
				mu.Lock()
				if err == nil {
					acknowledged[name], run.stall = append(acknowledged[name], n), max(run.stall, time.Since(began))
				} else if ctx.Err() == nil {
					run.errors = append(run.errors, fmt.Errorf("%s through %s: %w", began.Format("15:04:05.000"), host, err))
					if run.byHost[host]++; open {
						run.interrupted++
					}
				}
				mu.Unlock()
			}
		})
	}
	awaitWrites := func() {
		before := map[string]int{}
		harness.Slow.Until(t, "every client writes", func() (err error) {
			mu.Lock()
			defer mu.Unlock()
			for name, rows := range acknowledged {
				if _, seen := before[name]; !seen {
					before[name] = len(rows)
				}
				if len(rows) == before[name] {
					err = errors.Join(append([]error{errors.New("not yet")}, run.errors[max(0, len(run.errors)-3):]...)...)
				}
			}
			return err
		})
	}
	awaitWrites()
	work()
	awaitWrites()
	cancel()
	clients.Wait()
	conn := p.mustConnect(t, hosts[0])
	for name, rows := range acknowledged {
		var missing []int
		err := conn.QueryRow(t.Context(), "select array(select unnest($1::int[]) except select n from written where client = $2)",
			rows, name).Scan(&missing)
		if err != nil || len(missing) > 0 {
			t.Errorf("acknowledged rows %v are missing (%v)", missing, err)
		}
	}
	t.Logf("%d errors %v; the longest stall was %s", len(run.errors), run.byHost, run.stall.Round(time.Millisecond))
	return run
}

func (r pooledRun) expectNoError(t *testing.T) {
	t.Helper()
	if len(r.errors) > 0 {
		t.Errorf("clients saw %d errors: %v", len(r.errors), errors.Join(r.errors[:min(5, len(r.errors))]...))
	}
}

// planned returns a scenario that runs a command, during which no client may see an error.
func (p poolerTest) planned(name, command string) scenario {
	return scenario{name, func(t *testing.T) {
		p.clients.ExpectNoError(t, func() {
			p.during(t, labHosts, func() {
				p.runBlock(t, "n2", command)
				p.awaitWith(t, harness.Wait{Timeout: majorTimeout, Interval: harness.Slow.Interval}, "the cluster has settled",
					func(r model.Report) error { _, err := settledVersion(r); return err })
			}).expectNoError(t)
		})
	}}
}

func TestPoolerGuide(t *testing.T) {
	p := newPoolerTest(t)
	p.runLoggingEvents(t, scenario{"logins", p.checkLogins}, scenario{"sessions", p.checkSessions})
	p.clients = p.startPooledClients(t, "n1", "/etc/hosts", p.run(t, "n1", "cat /etc/hosts")+"\n", "")
	p.runLoggingEvents(t,
		p.planned("switchover", "ferryman switchover --yes"),
		p.planned("restart by switchover", "ferryman desired set database.parameters.shared_buffers=64MB --yes --wait"),
		p.planned("restart in place", "ferryman desired set database.parameters.max_connections=80 --yes --wait"),
		scenario{"long transaction", func(t *testing.T) { p.clients.ExpectNoError(t, func() { p.runLongTransaction(t) }) }},
		scenario{"reboot with an open transaction", func(t *testing.T) { p.clients.During(t, func() { p.runReboot(t, "n2", true) }) }},
		p.planned("major upgrade", "ferryman upgrade "+p.next.number()+" --approve 17"),
		p.planned("undo", "ferryman rollout undo --major --yes"),
		scenario{"reboot after the undo", func(t *testing.T) { p.clients.During(t, func() { p.runReboot(t, "n1", false) }) }},
	)
}

func TestPoolerFaults(t *testing.T) {
	p := newPoolerTest(t)
	p.runLoggingEvents(t,
		scenario{"port in use", p.runPortInUse},
		scenario{"many pools", p.runManyPools},
		scenario{"frozen pooler", p.runFrozenPooler},
		scenario{"kills in a pause", p.runKills},
		scenario{"stopped agent", p.runWithoutAgent},
		scenario{"failover", p.runFailover},
		scenario{"hand-back", p.runHandBack},
	)
}

func (p poolerTest) checkLogins(t *testing.T) {
	primary := harness.PrimaryHost(p.awaitHealthy(t))
	p.runBlock(t, "n1", `ferryman desired set --yes --wait 'database.access=[local all all peer, hostssl shop elsewhere 192.0.2.0/24 md5,
		hostssl shop elsewhere 10.77.0.8/29 md5, hostssl shop certified all cert, hostssl shop elsewhere all reject, hostssl all all all scram-sha-256]'`)
	p.mustFail(t, "n1", `ferryman desired set --yes 'database.access=[hostssl all +staff all reject]'`, "+staff")
	for _, test := range []struct {
		role, setup string
		admitted    bool
	}{
		{"fresh", "create role fresh login password 'secret'", true},
		{"fresh", "alter role fresh password 'another'", false},
		{"fresh", "alter role fresh password 'secret'", true},
		{"fresh", "alter role fresh valid until '2001-01-01'", false},
		{"fresh", "alter role fresh valid until 'infinity' password null", false},
		{"fresh", "alter role fresh password 'secret' superuser", false},
		{"fresh", "alter role fresh nosuperuser nologin", false},
		{"fresh", "alter role fresh login", true},
		{"fresh", "revoke connect on database shop from public", false},
		{"elsewhere", "grant connect on database shop to public; create role elsewhere login password 'secret'", false},
		{"certified", "create role certified login password 'secret'", false},
		{"postgres", "select", false},
	} {
		p.mustSQL(t, primary, test.setup)
		password := map[bool]string{false: "secret", true: ownerPassword}[test.role == "postgres"]
		for _, host := range labHosts {
			if conn, err := p.connect(t.Context(), host, test.role, "md5"); err == nil { // PgBouncer's stand-in for none
				t.Errorf("after %q, %s logs in with the password md5 (%v)", test.setup, test.role, conn.Close(t.Context()))
			}
			conn, err := p.connect(t.Context(), host, test.role, password)
			if err == nil {
				err = errors.Join(conn.Ping(t.Context()), conn.Close(t.Context()))
			}
			if (err == nil) != test.admitted {
				t.Errorf("after %q, %s logs in through %s: got %v", test.setup, test.role, host, err)
			}
		}
	}
}

// keepsSetting reports whether a client of a pooler still has its setting in the next transaction.
func (p poolerTest) keepsSetting(t *testing.T, conn *pgx.Conn) (kept bool) {
	t.Helper()
	_, err := conn.Exec(t.Context(), "set app.tenant = 1")
	if err == nil {
		err = conn.QueryRow(t.Context(), "select current_setting('app.tenant', true) is not distinct from '1'").Scan(&kept)
	}
	if err != nil {
		t.Fatal(err)
	}
	return kept
}

// checkSessions leaves a transaction in session mode open during a switchover.
func (p poolerTest) checkSessions(t *testing.T) {
	p.mustSQL(t, harness.PrimaryHost(p.awaitHealthy(t)), "create role reports login password 'secret'")
	p.runBlock(t, "n1", guideBlocks(t, "postgresql/pooler.md", "Sessions")[0])
	if p.keepsSetting(t, p.mustConnect(t, "n2")) {
		t.Error("a setting has outlasted its transaction")
	}
	conn, err := p.connect(t.Context(), "n2", "reports", "secret")
	if err != nil || !p.keepsSetting(t, conn) {
		t.Fatalf("session mode does not keep a setting (%v)", err)
	}
	tx, err := conn.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	p.during(t, labHosts, func() { p.ferryman(t, "n1", "switchover --yes") }).expectNoError(t)
	if err := tx.Commit(t.Context()); err == nil {
		t.Error("a session has outlasted a switchover")
	}
	if events := p.run(t, "n1", "ferryman events"); strings.Contains(events, "is postponed") {
		t.Errorf("a session has held up the switchover:\n%s", events)
	}
}

func (p poolerTest) begin(t *testing.T, host string) pgx.Tx {
	t.Helper()
	tx, err := p.mustConnect(t, host).Begin(t.Context())
	if err == nil {
		_, err = tx.Exec(t.Context(), "set local application_name = 'report'; insert into written values ('long', 0)")
	}
	if err != nil {
		t.Fatal(err)
	}
	return tx
}

func (p poolerTest) runLongTransaction(t *testing.T) {
	before := p.awaitHealthy(t)
	p.during(t, labHosts, func() {
		tx := p.begin(t, "n3")
		p.run(t, "n1", "systemd-run -q ferryman switchover --yes")
		p.awaitOutput(t, "n1", "status", "the pooler on n3 has an open transaction of role shop in database shop")
		if err := tx.Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
		p.await(t, "the switchover has ended", harness.Holds(func(r model.Report) bool {
			return r.State.Primary.Epoch > before.State.Primary.Epoch && r.State.Switchover == nil
		}))
		p.awaitHealthy(t)

		tx = p.begin(t, "n3")
		p.runBlock(t, "n1", guideBlocks(t, "postgresql/pooler.md", "Planned work")[0])
		if err := tx.Commit(t.Context()); err == nil {
			t.Error("a transaction has outlasted a switchover")
		}
	}).expectNoError(t)
}

func offersPooler(host string) bool {
	response, err := http.Get("http://" + addressOf(host) + ":8008/pooler")
	return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
}

func (p poolerTest) awaitOffer(t *testing.T, host string, want bool) {
	t.Helper()
	harness.Slow.Until(t, fmt.Sprintf("/pooler on %s is %t", host, want), func() error {
		if offersPooler(host) != want {
			return errors.New("not yet")
		}
		return nil
	})
}

// runReboot makes a host the primary, and reboots it in its turn. Only clients of its pooler may
// see errors, and only between transactions. With hold, a transaction is open when it stops.
func (p poolerTest) runReboot(t *testing.T, host string, hold bool) {
	if harness.PrimaryHost(p.awaitHealthy(t)) != host {
		p.ferryman(t, host, "switchover --yes "+host)
	}
	r := p.awaitHealthy(t)
	run := p.during(t, labHosts, func() {
		p.awaitOffer(t, host, true)
		p.run(t, host, "systemd-run -q ferryman hosts run --reboot=always -- true")
		p.awaitOffer(t, host, false)
		p.await(t, "the primary has moved", harness.Holds(func(now model.Report) bool {
			return now.State.Primary.Epoch > r.State.Primary.Epoch && now.State.PoolerPause == nil
		}))
		if hold {
			p.commitDuringStop(t, host)
		}
		p.awaitOffer(t, host, true)
		p.awaitHealthy(t)
	})
	if run.byHost[host] == 0 || run.byHost[host] < len(run.errors) || run.interrupted > 0 {
		t.Errorf("%d transactions were interrupted, and the errors by pooler are %v; want only some on %s: %v",
			run.interrupted, run.byHost, host, errors.Join(run.errors...))
	}
}

func (p poolerTest) commitDuringStop(t *testing.T, host string) {
	tx := p.begin(t, host)
	harness.Slow.Until(t, "the pooler refuses new clients", func() error {
		conn, err := p.connect(t.Context(), host, "shop", p.password)
		if err != nil {
			return nil
		}
		return errors.Join(errors.New("not yet"), conn.Close(t.Context()))
	})
	if err := tx.Commit(t.Context()); err != nil {
		t.Errorf("the reboot has cut a transaction off: %v", err)
	}
}

func (p poolerTest) runPortInUse(t *testing.T) {
	p.mustFail(t, "n1", "ferryman desired set database.pooler.port=5432 --yes", "uses port 5432")
	p.during(t, labHosts, func() {
		p.mustFail(t, "n1", "ferryman desired set database.pooler.port=8008 --yes --wait", "uses port 8008")
		p.ferryman(t, "n1", "desired set database.pooler.port=6432 --yes --wait")
	}).expectNoError(t)
}

// runManyPools uses more roles, and then more databases, than the server has connections.
func (p poolerTest) runManyPools(t *testing.T) {
	const pools = 40
	primary := harness.PrimaryHost(p.awaitHealthy(t))
	p.runBlock(t, "n1", `ferryman desired set --yes --wait 'database.access=[local all all peer, hostssl all all all scram-sha-256]'`)
	var create, drop []string
	for i := range pools {
		create = append(create, fmt.Sprintf("create role r%d login password 'secret'", i), fmt.Sprintf("create database d%d strategy file_copy", i))
		drop = append(drop, fmt.Sprintf("drop database d%d with (force)", i))
	}
	p.mustSQL(t, primary, create...)
	defer p.mustSQL(t, primary, drop...)
	for _, login := range []string{"dbname=shop user=r%d", "dbname=d%d user=r0"} {
		for i := range pools {
			for _, host := range labHosts {
				conn, err := pgx.Connect(t.Context(), fmt.Sprintf("host=%s port=6432 password=secret sslmode=require "+login, addressOf(host), i))
				if err == nil {
					err = errors.Join(conn.Ping(t.Context()), conn.Close(t.Context()))
				}
				if err != nil {
					t.Fatal(err)
				}
			}
		}
	}
}

// runFrozenPooler moves the primary while the process that directs one PgBouncer is suspended.
func (p poolerTest) runFrozenPooler(t *testing.T) {
	host := harness.PrimaryHost(p.awaitHealthy(t))
	p.during(t, labHosts, func() {
		p.run(t, host, "systemctl kill --kill-whom=main -s STOP ferryman-pooler")
		p.ferryman(t, host, "switchover --yes --accept open-transactions")
		p.awaitOffer(t, host, true)
	})
}

// runKills kills or suspends a process at each step of a pause. Clients may see errors, but must
// get their writes back.
func (p poolerTest) runKills(t *testing.T) {
	const kill = "systemctl kill --kill-whom=main -s KILL "
	for _, fault := range []struct{ name, on, do, undo string }{
		{"agent", "replica", kill + "ferryman", "true"},
		{"leader", "leader", kill + "ferryman", "true"},
		{"pooler", "replica", kill + "ferryman-pooler", "true"},
		{"hung agent", "replica", "systemctl kill --kill-whom=main -s STOP ferryman", kill + "ferryman || true"},
	} {
		for step, line := range map[string]string{"paused": "got SIGUSR1", "retargeted": "RELOAD command"} {
			t.Run(fault.name+"/"+step, func(t *testing.T) {
				r := p.awaitHealthy(t)
				host, candidate := harness.Replicas(r)[0], harness.Replicas(r)[1]
				if fault.on == "leader" {
					host = r.State.Members[r.View.Self].Name
				}
				defer p.runUndoable(t, host, "true", fault.undo)()
				p.during(t, labHosts, func() {
					p.run(t, host, fmt.Sprintf("rm -f /run/done; systemd-run -q --unit=fault --collect sh -c \"journalctl -fqn0 -uferryman-pooler | "+
						"{ grep -qm1 '%s'; %s; touch /run/done; systemctl stop fault; }\"", line, fault.do))
					p.run(t, candidate, "ferryman switchover "+candidate+" --yes || true")
					p.run(t, host, "timeout 60 sh -c 'until test -e /run/done; do sleep 0.1; done'")
				})
			})
		}
	}
}

// runWithoutAgent moves the primary while one pooler has no agent.
func (p poolerTest) runWithoutAgent(t *testing.T) {
	r := p.awaitHealthy(t)
	host, candidate := harness.Replicas(r)[0], harness.Replicas(r)[1]
	p.run(t, host, "systemctl stop ferryman")
	p.during(t, labHosts, func() { p.ferryman(t, candidate, "switchover --yes "+candidate) })
	p.run(t, host, "systemctl start ferryman")
}

func (p poolerTest) runFailover(t *testing.T) {
	r := p.awaitHealthy(t)
	host, others := harness.PrimaryHost(r), harness.Replicas(r)
	idle := p.mustConnect(t, others[0])
	p.during(t, others, func() { p.lab(t, "kill", host) })
	if _, err := idle.Exec(t.Context(), "insert into written values ('idle', 0)"); err != nil {
		t.Errorf("an idle client has not survived the failover: %v", err)
	}
	p.lab(t, "start", host)
	p.awaitOffer(t, host, true)
}

func (p poolerTest) runHandBack(t *testing.T) {
	r := p.awaitHealthy(t)
	order := append(harness.Replicas(r), harness.PrimaryHost(r))
	p.during(t, labHosts, func() {
		for _, host := range order {
			p.runBlock(t, host, "ferryman hand-back --yes")
		}
	}).expectNoError(t)
	p.onAll(t, inSrv+"apt-get purge -y ferryman")
	p.during(t, labHosts, func() { p.rebootAll(t, order[0]) })
	if out := p.run(t, order[0], "systemctl is-active pgbouncer-standalone"); !slices.Contains(strings.Fields(out), "active") {
		t.Errorf("pgbouncer-standalone is %s", out)
	}
}
