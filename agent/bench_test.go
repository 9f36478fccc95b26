package agent_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/pprof"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// BenchmarkLeader measures the cost of leading 3 to 50 idle agents. The agents run in one process
// in real time, with an in-memory database and without TLS or sockets. Each iteration lasts ten
// seconds; run it with -benchtime=3x.
//
// The leader's CPU time is that of the goroutines its agent started, sampled at 100 Hz. It includes
// the work that other nodes do to answer the leader. Memory is the live heap per agent.
func BenchmarkLeader(b *testing.B) {
	for _, n := range []int{3, 10, 25, 50} {
		b.Run(strconv.Itoa(n), func(b *testing.B) { benchmarkLeader(b, n) })
	}
}

func benchmarkLeader(b *testing.B, n int) {
	var names []string
	for i := range n {
		names = append(names, fmt.Sprintf("n%d", i+1))
	}
	l := newLab(b, 1, names...)
	b.Cleanup(l.close)
	began := time.Now()
	l.hosts["n1"].allowBootstrap()
	for _, h := range l.hosts {
		pprof.Do(context.Background(), pprof.Labels("agent", h.name), func(context.Context) { h.start() })
	}
	l.doc.set(document(n, 1, ""))
	r, leader := l.until("formed", 10*time.Minute, settled(n))
	b.Logf("%d agents were a cluster after %v", n, time.Since(began).Round(time.Second))
	// Let the connections, snapshots and garbage from cluster formation go away.
	time.Sleep(5 * time.Second)

	path := filepath.Join(b.TempDir(), "cpu")
	out, err := os.Create(path)
	if err != nil {
		b.Fatal(err)
	}
	before := processorTime(b)
	began = time.Now()
	if err := pprof.StartCPUProfile(out); err != nil {
		b.Fatal(err)
	}
	for b.Loop() {
		time.Sleep(10 * time.Second)
	}
	pprof.StopCPUProfile()
	took, used := time.Since(began), processorTime(b)-before
	if now, _, ok := l.report(); !ok || now.View.Term != r.View.Term || !settled(n)(now) {
		b.Fatalf("the agents were not idle\n%s", describe(now, ok))
	}
	runtime.GC()
	runtime.GC() // collects what the finalizers of the first run released
	var heap runtime.MemStats
	runtime.ReadMemStats(&heap)

	led := labelled(b, path)[leader.name]
	b.ReportMetric(100*led.Seconds()/took.Seconds(), "%core-leader")
	b.ReportMetric(100*led.Seconds()/took.Seconds()/float64(n), "%core-leader/agent")
	b.ReportMetric(100*used.Seconds()/took.Seconds()/float64(n), "%core-all/agent")
	b.ReportMetric(float64(heap.HeapAlloc)/1e6/float64(n), "MB-heap/agent")
	b.ReportMetric(0, "ns/op")
}

func processorTime(b *testing.B) time.Duration {
	b.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// labelled returns the CPU time in a profile, by agent label.
func labelled(b *testing.B, path string) map[string]time.Duration {
	b.Helper()
	text, err := exec.Command("go", "tool", "pprof", "-tags", path).Output()
	if err != nil {
		b.Fatalf("go tool pprof -tags: %v", err)
	}
	all := map[string]time.Duration{}
	line := regexp.MustCompile(`^\s*([0-9.]+m?s) .*: (n[0-9]+)$`)
	for s := range strings.Lines(string(text)) {
		if m := line.FindStringSubmatch(strings.TrimRight(s, "\n")); m != nil {
			if all[m[2]], err = time.ParseDuration(m[1]); err != nil {
				b.Fatal(err)
			}
		}
	}
	return all
}
