//go:build e2e

package e2e

import (
	"fmt"
	"maps"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/demo/sandbox"
	"ferryman/internal/pgbouncer"
	"ferryman/test/internal/harness"
)

// TestPoolerBenchmark compares the pooler with Patroni behind PgBouncer and HAProxy. It fails only
// if rows are lost.
func TestPoolerBenchmark(t *testing.T) { measurePooler(t, driverCluster.compareStalls) }

// TestPoolerThroughputBenchmark compares the pooler with PgBouncers that are configured by hand.
func TestPoolerThroughputBenchmark(t *testing.T) { measurePooler(t, driverCluster.compareThroughput) }

func measurePooler(t *testing.T, compare func(driverCluster, *testing.T, string, measurements)) {
	c, f := newDriverCluster(t, true), measurements{}
	url := c.create("--pooled --driver pgx-direct")
	createDriversTable(t, url)
	compare(c, t, url, f)
	for _, name := range slices.Sorted(maps.Keys(f)) {
		t.Logf("%s: %.2f (%.2f–%.2f)", name, harness.Median(f[name]), slices.Min(f[name]), slices.Max(f[name]))
	}
}

func (f measurements) addLoad() {
	raw, _ := os.ReadFile("/proc/loadavg") // only for the log
	load, _ := strconv.ParseFloat(strings.SplitN(string(raw), " ", 2)[0], 64)
	f["load average"] = append(f["load average"], load)
}

// startPgBouncer runs PgBouncer in transaction mode on a host, in front of that host's server.
func startPgBouncer(t *testing.T, l lan, host, port, firstQuery, settings string) {
	file := filepath.Join(t.TempDir(), "pgbouncer.ini")
	text := fmt.Sprintf(`[databases]
* = host=%[1]s port=7001 %[4]s
[pgbouncer]
listen_addr = %[1]s
listen_port = %[2]s
unix_socket_dir =
pool_mode = transaction
auth_type = scram-sha-256
log_connections = 0
log_disconnections = 0
%[3]s
`, l.address(host), port, settings, firstQuery)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	// The scheduler shares the cores among sessions, and the managed PgBouncer has its own too.
	startProgram(t, "nsenter", "--net="+l.path(host), "setsid", "pgbouncer", "--quiet", file)
}

func (c driverCluster) poolerDir(host string) string {
	return filepath.Join(c.hostDir(host), "data", "pooler")
}

// poolerProcess returns the PID of `ferryman pooler` on a host.
func (c driverCluster) poolerProcess(t *testing.T, host string) int {
	socket, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: filepath.Join(c.poolerDir(host), "control.sock")})
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	file, err := socket.File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	peer, err := syscall.GetsockoptUcred(int(file.Fd()), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	if err != nil {
		t.Fatal(err)
	}
	return int(peer.Pid)
}

var (
	// sharedSettings matches the lines for TLS, the reset, the lookup of roles and the size of the
	// pools.
	sharedSettings = regexp.MustCompile(`(?m)^(\w+_tls_\w+|server_reset_query\w*|auth_file|auth_query|default_pool_size) = .*$`)
	connectQuery   = regexp.MustCompile(`connect_query='.*?'`)
	pgbenchRate    = regexp.MustCompile(`tps = ([\d.]+)`)
)

// compareThroughput runs pgbench through several PgBouncers on the primary's host. The load only
// reads, which gives the pooler its largest share of the work. In the rounds of the others, all
// `ferryman pooler` processes are suspended, so that their cost counts against the managed one.
func (c driverCluster) compareThroughput(t *testing.T, url string, f measurements) {
	host := harness.PrimaryHost(c.awaitFailoverReady(t))
	managed := withAddress(url, c.lan.address(host)+":6432")
	if err := run("pgbench", "-iq", managed); err != nil {
		t.Fatal(err)
	}
	config := harness.ReadFile(t, filepath.Join(c.poolerDir(host), pgbouncer.ConfigName))
	shared := append(sharedSettings.FindAllString(config, -1), "auth_user = "+pgbouncer.LookupRole, "auth_dbname = "+pgbouncer.LookupRole)
	urls := map[string]string{"managed": managed}
	for name, override := range map[string]string{"the same reset": "", "DISCARD ALL": "server_reset_query = DISCARD ALL",
		"no reset": "server_reset_query_always = 0"} {
		port := fmt.Sprint(6432 + len(urls))
		startPgBouncer(t, c.lan, host, port, connectQuery.FindString(config), strings.Join(append(shared, override), "\n"))
		urls[name] = withAddress(url, c.lan.address(host)+":"+port)
		createDriversTable(t, urls[name]) // waits for PgBouncer
	}
	var poolers []int
	for _, host := range driverHosts {
		poolers = append(poolers, c.poolerProcess(t, host))
	}
	signal := func(s syscall.Signal) {
		for _, pid := range poolers {
			if err := syscall.Kill(pid, s); err != nil {
				t.Error(err)
			}
		}
	}
	rate := func(url string) float64 {
		if url != managed {
			signal(syscall.SIGSTOP)
			defer signal(syscall.SIGCONT)
		}
		out, err := exec.Command("pgbench", "-nS", "-Mprepared", "-c8", "-t500", url).CombinedOutput()
		found := pgbenchRate.FindSubmatch(out)
		if err != nil || found == nil {
			t.Fatalf("pgbench: %v: %s", err, out)
		}
		tps, _ := strconv.ParseFloat(string(found[1]), 64) // it has matched
		return tps
	}
	order, logRatios := slices.Sorted(maps.Keys(urls)), map[string][]float64{}
	for _, name := range order {
		rate(urls[name]) // opens the server connections
	}
	for range harness.Rounds(4, 40) {
		tps := map[string]float64{}
		for _, name := range order {
			tps[name] = rate(urls[name])
			f[name+", 1/s"] = append(f[name+", 1/s"], tps[name])
		}
		for name := range urls {
			logRatios[name] = append(logRatios[name], math.Log(tps["managed"]/tps[name]))
		}
		order = append(order[1:], order[0])
		f.addLoad()
	}
	for name, all := range logRatios {
		var sum, squares float64
		for _, d := range all {
			sum, squares = sum+d, squares+d*d
		}
		n := float64(len(all))
		mean, margin := sum/n, 2*math.Sqrt((squares-sum*sum/n)/(n-1)/n)
		t.Logf("managed / %s: %.3f (%.3f–%.3f with 95%% confidence)", name, math.Exp(mean), math.Exp(mean-margin), math.Exp(mean+margin))
	}
}

// commonHAProxy has the checks of autobase, a widely used playbook for Patroni.
const commonHAProxy = `defaults
    mode tcp
    retries 2
    timeout connect 5s
    timeout client 60m
    timeout server 60m
listen primary
    bind 127.0.0.1:5002
    option httpchk OPTIONS /primary
    http-check expect status 200
    default-server check port 8008 inter 3s fastinter 1s fall 3 rise 4 on-marked-down shutdown-sessions
`

// startPatroniStacks puts two stacks of PgBouncer and HAProxy before one Patroni cluster, and
// returns their URLs by name. The tuned one has Ferryman's settings for both programs.
func startPatroniStacks(t *testing.T, p patroniCluster) map[string][]string {
	users := filepath.Join(t.TempDir(), "users.txt")
	if err := os.WriteFile(users, fmt.Appendf(nil, "%q %q\n", "postgres", sandbox.PostgresPassword), 0o600); err != nil {
		t.Fatal(err)
	}
	common := commonHAProxy
	for _, host := range driverHosts {
		startPgBouncer(t, p.lan, host, "6432", "", "auth_file = "+users)
		startPgBouncer(t, p.lan, host, "6433", "", "auth_file = "+users+"\nserver_login_retry = 0.1")
		common += fmt.Sprintf("    server %s %s:6432\n", host, p.address(host))
	}
	p.settle(t)
	harness.StartHAProxy(t, common)
	startExampleHAProxy(t, p.lan, "postgresql/haproxy.cfg", "6433")
	createDriversTable(t, p.url("127.0.0.1:5000"))
	thrice := func(address string) []string {
		return slices.Repeat([]string{p.url(address) + "?connect_timeout=10"}, 3)
	}
	return map[string][]string{"common": thrice("127.0.0.1:5002"), "tuned": thrice("127.0.0.1:5000")}
}

func (c driverCluster) compareStalls(t *testing.T, url string, f measurements) {
	p := newPatroniCluster(t)
	theirs, ours := startPatroniStacks(t, p), map[string][]string{}
	for _, host := range driverHosts {
		ours["pooler"] = append(ours["pooler"], withAddress(url, c.lan.address(host)+":6432"))
	}
	measureOurs := func(name string, work func(*testing.T)) {
		t.Run(name+", Ferryman", func(t *testing.T) {
			c.awaitFailoverReady(t)
			measureStalls(t, f, name+", Ferryman", startPostgresReference(t, c.lan, url), ours, work)
		})
	}
	measureTheirs := func(name string, args func(primary string) []string) {
		t.Run(name+", Patroni", func(t *testing.T) {
			p.settle(t)
			primary := p.awaitPrimary(t, func(string) bool { return true })
			measureStalls(t, f, name+", Patroni", startPostgresReference(t, p.lan, p.url("")), theirs, func(t *testing.T) {
				p.control(t, args(primary)...)
			})
		})
	}
	for range harness.Rounds(1, 5) {
		measureOurs("switchover", func(*testing.T) { c.ferryman("switchover --yes") })
		measureTheirs("switchover", func(primary string) []string {
			next := driverHosts[(slices.Index(driverHosts, primary)+1)%len(driverHosts)]
			return []string{"switchover", "--leader", primary, "--candidate", next, "--force"}
		})
		measureOurs("restart", c.restartInPlace)
		measureTheirs("restart", func(primary string) []string { return []string{"restart", "drivers", primary, "--force"} })
	}
}

// measureStalls runs work while one client writes to each URL. For each stack it records the errors
// of all its clients, and the longest time that one of them went without a write.
func measureStalls(t *testing.T, f measurements, name string, reference *harness.Application, stacks map[string][]string, work func(*testing.T)) {
	all, clients := []*harness.Application{reference}, map[string][]*harness.Application{}
	for stack, urls := range stacks {
		for i, url := range urls {
			a := &harness.Application{Name: fmt.Sprint(t.Name(), stack, i), Errors: map[string]int{}}
			a.KeepWriting(t, 20*time.Millisecond, harness.PgxWriter(a.Name, url))
			all, clients[stack] = append(all, a), append(clients[stack], a)
		}
	}
	harness.AwaitNewWrites(t, harness.Slow, 20, all...)
	for _, a := range all {
		a.Reset()
	}
	began := time.Now()
	work(t)
	harness.AwaitNewWrites(t, harness.Slow, 20, all...)
	_, downtime, _ := reference.Since(began)
	f.add(name+": cluster's downtime, s", downtime)
	f.addLoad()
	for stack, urls := range stacks {
		longest, errors, example := time.Duration(0), 0, ""
		for _, a := range clients[stack] {
			_, stall, messages := a.Since(began)
			_, failed := a.Totals()
			longest, errors, example = max(longest, stall), errors+failed, max(example, messages)
		}
		prefix := name + ": " + stack
		f.add(prefix+", stall, s", longest)
		f.add(prefix+", stall beyond the downtime, s", longest-downtime)
		f[prefix+", errors"] = append(f[prefix+", errors"], float64(errors))
		t.Logf("%s: %.2f s for a downtime of %.2f s; %d errors %.400s", stack, longest.Seconds(), downtime.Seconds(), errors, example)
		harness.CheckRows(t, urls[0], "kept", clients[stack]...)
	}
}
