//go:build e2e

package e2e

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// driverHosts are in the order in which clients try them. Faults strike the first, which is the
// worst case.
var driverHosts = []string{"n1", "n2", "n3"}

// startReference writes to all hosts at once, so that its downtime is the cluster's own.
func startReference(t *testing.T, l lan, open func(addr string) func(context.Context) error) *harness.Application {
	a := &harness.Application{Name: "the cluster", Errors: map[string]int{}}
	for _, host := range driverHosts {
		put := open(l.address(host) + ":7001")
		a.KeepWriting(t, 20*time.Millisecond, func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			return put(ctx)
		})
	}
	return a
}

// startExampleHAProxy runs HAProxy with a file from configs, for the hosts of a lan.
func startExampleHAProxy(t *testing.T, l lan, example, port string) {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join("..", "..", "configs", example))
	if err != nil {
		t.Fatal(err)
	}
	text := regexp.MustCompile(`(?m)^.* backup resolvers .*\n`).ReplaceAllString(string(raw), "")
	harness.StartHAProxy(t, regexp.MustCompile(`n[123]\.example\.com:\d+`).ReplaceAllStringFunc(text, func(address string) string {
		return l.address(address[:2]) + ":" + port
	}))
}

// driverFaults is a cluster on which measure causes faults. Its first primary is n1.
type driverFaults struct {
	lan
	// settle waits until the cluster could fail over, and awaitPrimary until a primary is accepted.
	settle       func(t *testing.T)
	awaitPrimary func(t *testing.T, accept func(host string) bool)
	switchToN1   func(t *testing.T)
	killN1       func(t *testing.T)
}

// measure checks that every driver writes again while each fault lasts, and logs how much longer
// than the cluster it was down.
func (f driverFaults) measure(t *testing.T, cluster *harness.Application, drivers []*harness.Application) {
	harness.AwaitWrites(t, "the first write", time.Now(), drivers)
	for _, fault := range []struct {
		name   string
		endsOn bool // whether n1 is the primary afterwards
		strike func(t *testing.T)
	}{
		{"partition", false, func(t *testing.T) { f.cut(t, between("n1", "n2", "n3")) }},
		{"switchover", true, f.switchToN1},
		{"power loss", false, func(t *testing.T) {
			f.cut(t, between("n1", "n2", "n3", clients, apiServer)) // first, so that no socket is reset
			f.killN1(t)
		}},
	} {
		t.Run(fault.name, func(t *testing.T) {
			f.settle(t)
			f.awaitPrimary(t, func(host string) bool { return (host == "n1") != fault.endsOn })
			harness.AwaitNewWrites(t, harness.Fast, 20, drivers...)
			for _, a := range drivers {
				a.Reset()
			}
			began := time.Now()
			fault.strike(t)
			defer f.heal(t)
			f.awaitPrimary(t, func(host string) bool { return (host == "n1") == fault.endsOn })
			harness.AwaitNewWrites(t, harness.Fast, 20, cluster)
			defer logDowntimes(t, began, cluster, drivers)
			// The goal is 3 s. This limit allows for a busy machine, but not for default timeouts.
			harness.AwaitNewWrites(t, harness.Wait{Timeout: 15 * time.Second, Interval: 50 * time.Millisecond}, 1, drivers...)
			harness.AwaitNewWrites(t, harness.Fast, 20, drivers...)
		})
	}
}

func logDowntimes(t *testing.T, began time.Time, cluster *harness.Application, drivers []*harness.Application) {
	_, own, _ := cluster.Since(began)
	load, _ := os.ReadFile("/proc/loadavg") // only for the log
	t.Logf("%-22s %5.2f s, at a load of %.5s", cluster.Name, own.Seconds(), load)
	for _, a := range drivers {
		_, gap, errs := a.Since(began)
		t.Logf("%-22s %+5.2f s; %.300s", a.Name, (gap - own).Seconds(), strings.ReplaceAll(errs, "\n", " "))
	}
}

func (c *localCluster) measureDrivers(t *testing.T, l lan, cluster *harness.Application, drivers []*harness.Application) {
	driverFaults{lan: l,
		settle: func(t *testing.T) { c.awaitFailoverReady(t) },
		awaitPrimary: func(t *testing.T, accept func(string) bool) {
			c.await(t, "the expected primary", harness.Holds(func(r model.Report) bool {
				return r.State.Primary.History != "" && accept(harness.PrimaryHost(r))
			}))
		},
		switchToN1: func(t *testing.T) {
			if err := c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestSwitchover, Node: "n1", By: "a test"}); err != nil {
				t.Fatal(err)
			}
		},
		killN1: func(t *testing.T) { c.killHost(t, "n1") },
	}.measure(t, cluster, drivers)
}
