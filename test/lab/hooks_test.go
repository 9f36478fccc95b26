//go:build lab

package lab

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/test/internal/harness"
)

// This file runs the examples of docs/availability/hooks.md on a running cluster.

const virtualAddress = "10.77.0.100"

// addressWatch monitors the addresses that hosts add and remove. All kernel events arrive in order
// on one socket, so even the shortest overlap is seen.
type addressWatch struct {
	mu   sync.Mutex
	most map[string]int // the most simultaneous holders of each address
}

var addressEvent = regexp.MustCompile(`^\[nsid (\d+)\](Deleted)?.* inet ([0-9.]+)/`)

// watchAddresses starts an addressWatch, and returns once it has seen a test address.
func (s labCluster) watchAddresses(t *testing.T) *addressWatch {
	t.Helper()
	monitor := exec.CommandContext(t.Context(), "ip", "monitor", "address", "all-nsid")
	out, err := monitor.StdoutPipe()
	if err := errors.Join(err, monitor.Start()); err != nil {
		t.Fatal(err)
	}
	w := &addressWatch{most: map[string]int{}}
	var reader sync.WaitGroup
	t.Cleanup(func() { reader.Wait(); _ = monitor.Wait() })
	reader.Go(func() {
		holders := map[string][]string{}
		for lines := bufio.NewScanner(out); lines.Scan(); {
			m := addressEvent.FindStringSubmatch(lines.Text())
			if m == nil {
				continue
			}
			host, added, address := m[1], m[2] == "", m[3]
			now := slices.DeleteFunc(holders[address], func(h string) bool { return h == host })
			if added {
				now = append(now, host)
			}
			holders[address] = now
			w.mu.Lock()
			w.most[address] = max(w.most[address], len(now))
			w.mu.Unlock()
		}
	})
	w.awaitDecoy(t, s, "10.77.0.101")
	return w
}

func (w *addressWatch) maxHolders(address string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.most[address]
}

// awaitDecoy adds an address on all hosts and waits for its events. All earlier events have then
// been processed too.
func (w *addressWatch) awaitDecoy(t *testing.T, s labCluster, decoy string) {
	t.Helper()
	harness.Slow.Until(t, "a test address is seen on all hosts", func() error {
		for _, h := range labHosts {
			s.run(t, h, "ip address replace "+decoy+"/32 dev lo")
		}
		if n := w.maxHolders(decoy); n != len(labHosts) {
			return fmt.Errorf("it was seen on %d hosts", n)
		}
		return nil
	})
}

func (s postgresCluster) bootstrapWithHooks(t *testing.T) {
	t.Helper()
	s.bootstrapOlderVersion(t, aptInstall+"iputils-arping\n")
	s.setDatabase(t, synchronous)
	s.addHooks(t, "n1")
}

// addHooks installs PgBouncer on one host, and the hooks on a running cluster.
func (s postgresCluster) addHooks(t *testing.T, poolerHost string) {
	t.Helper()
	example, err := os.ReadFile(filepath.Join("..", "..", "configs", "postgresql", "pgbouncer.ini"))
	if err != nil {
		t.Fatal(err)
	}
	here := strings.NewReplacer("127.0.0.1 port=5000", virtualAddress, "\nserver_tls", "\n;server_tls",
		";listen_addr", "listen_addr", ";client_tls", "client_tls")
	s.run(t, poolerHost, aptInstall+"pgbouncer")
	s.put(t, poolerHost, map[string]string{
		"/etc/pgbouncer/pgbouncer.ini": here.Replace(string(example)),
		"/etc/pgbouncer/userlist.txt": fmt.Sprintf("%q %q\n%q %q\n%[5]q %[5]q\n",
			"postgres", ownerPassword, "pgbouncer", "its password", harness.VisitorRole),
	})
	s.run(t, poolerHost, "systemctl restart pgbouncer")
	address := guideBlocks(t, "availability/hooks.md", "Virtual IP")
	pooler := guideBlocks(t, "availability/hooks.md", "PgBouncer")
	for _, h := range labHosts {
		s.runInSrv(t, h, address[0]+pooler[0])
		s.put(t, h, map[string]string{"/etc/ferryman/agent.d/hooks.yaml": `hooks:
  - on: [on_role_change, on_start, on_stop, on_check]
    run: /etc/ferryman/hooks/address ` + virtualAddress + `/24 eth0
  - on: [before_switchover, after_switchover, after_failover, on_check]
    run: /etc/ferryman/hooks/pgbouncer postgresql://pgbouncer@` + poolerHost + `:6432/pgbouncer
`})
		s.runInSrv(t, h, address[1])
		s.awaitHealthy(t)
	}
	s.awaitVirtualIP(t, harness.PrimaryHost(s.awaitHealthy(t)))
}

// writerFor returns a function that writes a row to one address, without a timeout.
func writerFor(t *testing.T, address string) func() error {
	_, put := harness.PostgresApplication(address, fmt.Sprintf("postgresql://postgres:%s@%s/postgres?connect_timeout=5",
		strings.ReplaceAll(ownerPassword, " ", "%20"), address))
	return func() error { return put(t.Context()) }
}

// awaitVirtualIP waits until one host has the address, and a client can write there.
func (s postgresCluster) awaitVirtualIP(t *testing.T, host string) {
	t.Helper()
	harness.Slow.Until(t, host+" alone has the address", func() error {
		for _, h := range labHosts {
			if got := s.run(t, h, "ip -o address show to "+virtualAddress); (got != "") != (h == host) {
				return fmt.Errorf("%s has %q", h, got)
			}
		}
		return nil
	})
	harness.Slow.Until(t, "a client writes to the address", writerFor(t, virtualAddress))
}

// TestHooksOnHosts checks that the virtual IP follows the primary and is never on two hosts, and
// that clients of PgBouncer see a switchover or a restart only as a pause.
func TestHooksOnHosts(t *testing.T) {
	s := newPostgresCluster(t)
	watch := s.watchAddresses(t)
	s.bootstrapWithHooks(t)
	rec := lightLoad.Start(t, s.report, "a", harness.Acknowledged, openPostgres)
	for i, sc := range []writeScenario{
		{"switchovers through PgBouncer", s.switchOverBehindPgBouncer},
		{"a restart in place through PgBouncer", s.restartBehindPgBouncer},
		{"a lost RESUME", s.leavePgBouncerPaused},
		{"the address is removed", s.removeVirtualIP},
		{"the agent is killed", s.moveVirtualIPWithoutAgent},
		{"the primary is partitioned", s.moveVirtualIPInPartition},
	} {
		if !t.Run(sc.name, func(t *testing.T) { sc.run(t, rec) }) {
			return
		}
		watch.awaitDecoy(t, s.labCluster, fmt.Sprintf("10.77.0.%d", 110+i))
		if n := watch.maxHolders(virtualAddress); n != 1 {
			t.Fatalf("%s: %d hosts had the address at once", sc.name, n)
		}
	}
	rec.Verify(t, s.awaitHealthy(t), postgresReader{})
}

func (s postgresCluster) removeVirtualIP(t *testing.T, _ *harness.Recorder) {
	primary := harness.PrimaryHost(s.awaitHealthy(t))
	s.run(t, primary, "ip address del "+virtualAddress+"/24 dev eth0")
	s.awaitVirtualIP(t, primary)
}

// writeThroughPgBouncer starts a client that must see no error until the test ends.
func writeThroughPgBouncer(t *testing.T, host string) *harness.Application {
	put := writerFor(t, addressOf(host)+":6432")
	harness.Slow.Until(t, "a client writes through PgBouncer", put)
	app := &harness.Application{Name: "PgBouncer", Errors: map[string]int{}}
	var writing sync.WaitGroup
	t.Cleanup(writing.Wait)
	writing.Go(func() {
		for err := put(); t.Context().Err() == nil; err = put() {
			if err != nil {
				t.Errorf("the client of PgBouncer: %v", err)
				return
			}
			app.Record("")
			time.Sleep(harness.WriteInterval)
		}
	})
	return app
}

func (s postgresCluster) switchOverBehindPgBouncer(t *testing.T, _ *harness.Recorder) {
	app := writeThroughPgBouncer(t, "n1")
	var pauses harness.Series
	for range max(2, figureRounds()) {
		to, at := harness.Replicas(s.awaitHealthy(t))[0], time.Now()
		s.ferryman(t, to, "switchover "+to)
		harness.AwaitWrites(t, "a switchover to "+to, at, []*harness.Application{app})
		s.awaitVirtualIP(t, to)
		_, pause, _ := app.Since(at)
		pauses = append(pauses, pause)
	}
	logFigure(t, "pause", pauses)
}

// restartBehindPgBouncer lowers max_connections, which the primary must get before its replicas.
func (s postgresCluster) restartBehindPgBouncer(t *testing.T, _ *harness.Recorder) {
	const startTime = "select pg_postmaster_start_time()"
	app, before := writeThroughPgBouncer(t, "n1"), s.awaitHealthy(t)
	primary := harness.PrimaryHost(before)
	started := s.mustSQL(t, primary, startTime)
	after := s.setDatabase(t, synchronous+", parameters: {max_connections: '90'}")
	s.awaitOutputOnAll(t, localPsql+"'show max_connections'", "90")
	if after.State.Primary.Epoch != before.State.Primary.Epoch || s.mustSQL(t, primary, startTime) == started {
		t.Errorf("%s was not restarted in place", primary)
	}
	harness.AwaitWrites(t, "the restart", time.Now(), []*harness.Application{app})
	s.awaitVirtualIP(t, primary)
}

func (s postgresCluster) leavePgBouncerPaused(t *testing.T, _ *harness.Recorder) {
	app := writeThroughPgBouncer(t, "n1")
	s.run(t, "n2", "cd /; runuser -u postgres -- psql -Xw postgresql://pgbouncer@n1:6432/pgbouncer -c PAUSE")
	harness.AwaitWrites(t, "the pause", time.Now(), []*harness.Application{app})
}

// moveVirtualIPWithoutAgent keeps the primary's agent dead, so that only the guard can give up the
// address.
func (s postgresCluster) moveVirtualIPWithoutAgent(t *testing.T, rec *harness.Recorder) {
	const dropIn = "/etc/systemd/system/ferryman.service.d/stays-dead.conf"
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	s.put(t, host, map[string]string{dropIn: "[Service]\nRestart=no\n"})
	s.run(t, host, "systemctl daemon-reload; systemctl kill --kill-whom=main -s KILL ferryman")
	after := s.awaitConfirmedFailover(t, rec, before)
	s.awaitVirtualIP(t, harness.PrimaryHost(after))
	s.run(t, host, "rm "+dropIn+"; systemctl daemon-reload; systemctl start ferryman")
	s.awaitRejoin(t, host, after)
}

// moveVirtualIPInPartition partitions the primary from the other hosts, but not from the clients.
func (s postgresCluster) moveVirtualIPInPartition(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	for _, other := range harness.Replicas(before) {
		s.lab(t, "cut", host, other)
	}
	after := s.awaitConfirmedFailover(t, rec, before)
	s.awaitVirtualIP(t, harness.PrimaryHost(after))
	s.lab(t, "heal")
	s.awaitRejoin(t, host, after)
}
