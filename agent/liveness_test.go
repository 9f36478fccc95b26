package agent_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent"
	"ferryman/agent/reconcile"
	"ferryman/agent/runner"
	"ferryman/model"
	"ferryman/systemd"
)

// stuck blocks its callers on demand, regardless of their deadlines.
type stuck struct {
	mu   sync.Mutex
	gate chan struct{} // nil while nothing hangs
}

func (s *stuck) hang() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gate = make(chan struct{})
}

func (s *stuck) goOn() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.gate)
	s.gate = nil
}

func (s *stuck) pass() {
	s.mu.Lock()
	gate := s.gate
	s.mu.Unlock()
	if gate != nil {
		<-gate
	}
}

type stuckUnits struct {
	runner.Units
	*stuck
}

func (u stuckUnits) Status(ctx context.Context, name string) (systemd.UnitStatus, error) {
	u.pass()
	return u.Units.Status(ctx, name)
}

type stuckGuard struct {
	agent.Guard
	*stuck
}

func (g stuckGuard) Check(ctx context.Context) error {
	g.pass()
	return g.Guard.Check(ctx)
}

func (g stuckGuard) Dismiss(ctx context.Context) error {
	g.pass()
	return g.Guard.Dismiss(ctx)
}

type stuckHosts struct {
	reconcile.Hosts
	*stuck
}

func (h stuckHosts) Current(context.Context) ([]string, bool, error) {
	h.pass()
	return nil, true, nil
}

func (h stuckHosts) Report(context.Context, model.Report) error { return model.ErrUnsupported }

// serviceManager simulates systemd's end of the notify socket. It runs outside the synctest bubble.
func serviceManager(t *testing.T) (said func() []string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "fm") // a socket's path must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	at := &net.UnixAddr{Name: filepath.Join(dir, "notify"), Net: "unixgram"}
	in, err := net.ListenUnixgram("unixgram", at)
	if err != nil {
		t.Fatal(err)
	}
	out, err := net.DialUnix("unixgram", nil, at)
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("NOTIFY_SOCKET", at.Name)
	t.Setenv("WATCHDOG_USEC", strconv.FormatInt((30*time.Second).Microseconds(), 10))
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
	const mark = "what came before"
	came := make(chan []string)
	var reading sync.WaitGroup
	reading.Go(func() {
		buf := make([]byte, 1<<16)
		var all []string
		for {
			n, err := in.Read(buf)
			switch {
			case err != nil:
				return
			case string(buf[:n]) == mark:
				came <- all
				all = nil
			default:
				all = append(all, string(buf[:n]))
			}
		}
	})
	t.Cleanup(func() { in.Close(); out.Close(); reading.Wait() })
	return func() []string {
		t.Helper()
		if _, err := out.Write([]byte(mark)); err != nil {
			t.Fatal(err)
		}
		return <-came
	}
}

// The agent pings the systemd watchdog only while all of its loops make progress.
func TestWatchdogPingsStopWhileALoopHangs(t *testing.T) {
	for _, test := range []struct {
		name, loop string
		found      bool // bootstrap a cluster on this host
		automatic  bool
		change     func(*agent.Deps, *stuck)
	}{
		{"the service manager hangs", "db monitoring", true, false, func(d *agent.Deps, s *stuck) { d.Units = stuckUnits{d.Units, s} }},
		{"the guard hangs with manual failover", "lease", true, false, func(d *agent.Deps, s *stuck) { d.Guard = stuckGuard{d.Guard, s} }},
		{"the guard hangs with automatic failover", "lease", true, true, func(d *agent.Deps, s *stuck) { d.Guard = stuckGuard{d.Guard, s} }},
		{"the API server hangs while listing hosts", "membership", false, false, func(d *agent.Deps, s *stuck) { d.Hosts = stuckHosts{stuck: s} }},
	} {
		t.Run(test.name, func(t *testing.T) {
			said := serviceManager(t)
			synctest.Test(t, func(t *testing.T) {
				l := newLab(t, 61, "n1")
				defer l.close()
				s, h := &stuck{}, l.hosts["n1"]
				h.change = func(d *agent.Deps) { test.change(d, s) }
				if test.found {
					h.allowBootstrap()
				}
				h.start()
				if test.found {
					more := ""
					if test.automatic {
						more = "  failover: {mode: automatic}"
					}
					l.doc.set(document(1, 1, more))
					l.until("formed", 5*time.Minute, settled(1))
				}
				// pings counts the pings during a period, and returns any report of a hang.
				pings := func(of time.Duration) (n int, hangs string) {
					time.Sleep(of)
					synctest.Wait()
					for _, text := range said() {
						switch {
						case text == "WATCHDOG=1":
							n++
						case strings.HasPrefix(text, "STATUS=not responding"):
							hangs = text
						}
					}
					return n, hangs
				}
				said()
				if n, hangs := pings(10 * time.Minute); n < 39 || hangs != "" {
					t.Errorf("in ten minutes: got %d pings and %q, want one every 15 s", n, hangs)
				}
				s.hang()
				pings(2 * time.Minute) // the next iteration may be a minute away
				if n, hangs := pings(time.Minute); n != 0 || !strings.Contains(hangs, test.loop+" loop is stuck") {
					t.Errorf("while it hangs: got %d pings and %q, want none", n, hangs)
				}
				s.goOn()
				pings(time.Minute)
				if n, hangs := pings(10 * time.Minute); n < 39 || hangs != "" {
					t.Errorf("in ten minutes afterwards: got %d pings and %q, want one every 15 s", n, hangs)
				}
				h.running.cancel()
				<-h.running.done
			})
		})
	}
}

// The agent extends its stop timeout, so that systemd does not kill it during the switchover.
func TestShutdownExtendsSystemdTimeout(t *testing.T) {
	said := serviceManager(t)
	synctest.Test(t, func(t *testing.T) {
		l := newLab(t, 62, "n1", "n2", "n3")
		defer l.close()
		_, leader := l.form()
		synctest.Wait()
		said()
		if err := leader.stop(); err != nil {
			t.Fatal(err)
		}
		if got, want := said(), "EXTEND_TIMEOUT_USEC=19000000"; !slices.Contains(got, want) { // 3 s to ask, 6 to transfer, 10 of slack
			t.Errorf("got %q, want %s in it", got, want)
		}
	})
}
