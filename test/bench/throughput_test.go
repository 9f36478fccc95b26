//go:build bench

package bench

import (
	"encoding/csv"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"ferryman"
	"ferryman/internal/sandbox"
	"ferryman/test/internal/harness"
)

// load is what redis-benchmark measured of one command.
type load struct{ perSecond, p99 float64 } // the latter in milliseconds

// benchmarkRedis has redis-benchmark, of the servers' own package, write and
// read at one server, with 50 clients.
func benchmarkRedis(b *testing.B, addr string) map[string]load {
	b.Helper()
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		b.Fatal(err)
	}
	out, err := exec.CommandContext(b.Context(), "redis-benchmark", "-h", host, "-p", port, "-t", "set,get", "-n", "200000", "-c", "50", "-r", "100000", "-d", "100", "--csv").Output()
	if err != nil {
		b.Fatalf("redis-benchmark: %v", err)
	}
	rows, err := csv.NewReader(strings.NewReader(string(out))).ReadAll()
	if err != nil || len(rows) < 2 {
		b.Fatalf("what redis-benchmark printed: %v\n%s", err, out)
	}
	column := map[string]int{}
	for i, name := range rows[0] {
		column[name] = i
	}
	found := map[string]load{}
	for _, row := range rows[1:] {
		var l load
		for name, value := range map[string]*float64{"rps": &l.perSecond, "p99_latency_ms": &l.p99} {
			if *value, err = strconv.ParseFloat(row[column[name]], 64); err != nil {
				b.Fatalf("%s of redis-benchmark: %v\n%s", name, err, out)
			}
		}
		found[strings.ToLower(row[0])] = l
	}
	return found
}

// BenchmarkThroughputRedis is what a managed primary does under redis-benchmark
// with automatic failover, beside the same server with the same replicas while
// every process of Ferryman is stopped: each round measures both, in turn, so that
// both had the same machine. The ratio is that of a round. Run it with
// -benchtime=9x or more.
func BenchmarkThroughputRedis(b *testing.B) {
	if _, err := exec.LookPath("redis-benchmark"); err != nil {
		b.Skip(err)
	}
	eng, err := sandbox.NewRedisEngine()
	if err != nil {
		b.Skip(err)
	}
	t := &trial{troupe: form(b, eng, harness.Automatic(ferryman.DefaultLeaseTTL.Std()), revivable)}
	ratios := map[string][]float64{}
	measure := func(addr string) map[string]load { return benchmarkRedis(b, addr) }
	managedAndAlone(t, measure, t.calm, func(m, s map[string]load) {
		for _, command := range []string{"set", "get"} {
			m, s := m[command], s[command]
			b.Logf("%s: managed %.0f/s, p99 %.2f ms; alone %.0f/s, p99 %.2f ms", command, m.perSecond, m.p99, s.perSecond, s.p99)
			ratios[command+"-rate"] = append(ratios[command+"-rate"], m.perSecond/s.perSecond)
			ratios[command+"-p99"] = append(ratios[command+"-p99"], m.p99/s.p99)
		}
	})
	for what, all := range ratios {
		b.ReportMetric(harness.Median(all), fmt.Sprintf("ratio-%s-median", what))
	}
	b.ReportMetric(0, "ns/op")
}

// managedAndAlone measures the primary twice in each round, with Ferryman and without, and each is
// first in turn. Rest lets the cluster recover from the load that warms it up, and from each halt.
func managedAndAlone[T any](t *trial, measure func(addr string) T, rest func(), round func(managed, alone T)) {
	primary := func() string { return primaryOf(t.ready()).Services[0].Address }
	managed := func() T { return measure(primary()) }
	alone := func() T {
		addr := primary()
		t.ask(ferryman.Request{Kind: ferryman.RequestFailover}) // the lease runs out, each time anew
		goOn := t.halt()
		found := measure(addr)
		goOn()
		rest()
		return found
	}
	managed()
	rest()
	for i := 0; t.b.Loop(); i++ {
		var m, s T
		if i%2 == 0 {
			m, s = managed(), alone()
		} else {
			s, m = alone(), managed()
		}
		round(m, s)
	}
}

// halt stops every process of Ferryman, guards among them: the databases go on
// alone until the returned function is called.
func (t *trial) halt() (goOn func()) {
	t.b.Helper()
	links, err := filepath.Glob("/proc/[0-9]*/exe")
	if err != nil {
		t.b.Fatal(err)
	}
	var stopped []*os.Process
	goOn = sync.OnceFunc(func() {
		for _, p := range stopped {
			_ = p.Signal(syscall.SIGCONT)
		}
	})
	t.b.Cleanup(goOn)
	for _, link := range links {
		if program, err := os.Readlink(link); err != nil || program != t.Cluster.Program {
			continue
		}
		pid, err := strconv.Atoi(filepath.Base(filepath.Dir(link)))
		if err != nil {
			t.b.Fatal(err)
		}
		p, err := os.FindProcess(pid)
		if err == nil {
			err = p.Signal(syscall.SIGSTOP)
		}
		if err != nil {
			t.b.Fatal(err)
		}
		stopped = append(stopped, p)
	}
	return goOn
}
