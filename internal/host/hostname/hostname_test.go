package hostname

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// answer is how the fake DNS responds to every name.
type answer struct {
	after time.Duration
	ips   string
	err   error
}

var (
	good     = answer{ips: "192.0.2.1"}
	moved    = answer{after: time.Millisecond, ips: "192.0.2.2"}
	slowMove = answer{after: 5 * time.Second, ips: "192.0.2.2"}
	silent   = answer{after: 20 * time.Second, err: &net.DNSError{Err: "i/o timeout", IsTimeout: true}}
	noRecord = answer{err: &net.DNSError{Err: "no such host", IsNotFound: true}}
)

type fakeDNS struct{ atomic.Pointer[answer] }

func (d *fakeDNS) ask(context.Context, string) (ips []netip.Addr, _ error) {
	a := d.Load()
	time.Sleep(a.after)
	for ip := range strings.FieldsSeq(a.ips) {
		ips = append(ips, netip.MustParseAddr(ip))
	}
	return ips, a.err
}

// inBubble runs f in virtual time, and then lets the last queries end.
func inBubble(t *testing.T, name string, f func(*testing.T, *fakeDNS, *resolver)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			defer time.Sleep(queryTimeout)
			dns := new(fakeDNS)
			dns.Store(&good)
			f(t, dns, newResolver(dns.ask))
		})
	})
}

// timedLookup looks a name up with the two seconds that a call to another agent has.
func timedLookup(t *testing.T, r *resolver) string {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	began := time.Now()
	ips, err := r.lookup(ctx, "n1")
	if err != nil && !IsUnresolved(err) {
		t.Errorf("got %v, want a DNS error", err)
	}
	return fmt.Sprint(ips, " ", time.Since(began))
}

func TestLookupFallsBackToCachedAddresses(t *testing.T) {
	for _, c := range []struct {
		name         string
		known        bool
		then         answer
		first, later string
		fallback     string
	}{
		{"changed address is returned at once", true, moved, "[192.0.2.2] 1ms", "[192.0.2.2] 1ms", "[]"},
		{"slow DNS returns the cached address first", true, slowMove, "[192.0.2.1] 100ms", "[192.0.2.2] 0s", "[192.0.2.2]"},
		{"DNS timeout returns the cached address", true, silent, "[192.0.2.1] 100ms", "[192.0.2.1] 0s", "[192.0.2.1]"},
		{"missing DNS record returns the cached address", true, noRecord, "[192.0.2.1] 0s", "[192.0.2.1] 0s", "[192.0.2.1]"},
		{"uncached name with slow DNS resolves later", false, slowMove, "[] 2s", "[192.0.2.2] 0s", "[192.0.2.2]"},
		{"uncached name with DNS timeouts fails", false, silent, "[] 2s", "[] 100ms", "[]"},
	} {
		inBubble(t, c.name, func(t *testing.T, dns *fakeDNS, r *resolver) {
			if c.known {
				timedLookup(t, r)
			}
			dns.Store(&c.then)
			if got := timedLookup(t, r); got != c.first {
				t.Errorf("first lookup: got %s, want %s", got, c.first)
			}
			time.Sleep(time.Minute)
			if got := timedLookup(t, r); got != c.later {
				t.Errorf("later lookup: got %s, want %s", got, c.later)
			}
			if got := fmt.Sprint(r.fallback(t.Context(), "n1")); got != c.fallback {
				t.Errorf("fallback: got %s, want %s", got, c.fallback)
			}
		})
	}
}

func TestWatcherSavesAndReports(t *testing.T) {
	for _, c := range []struct {
		then answer
		want string
	}{
		{silent, "DNS is not answering for n1, n2; the last known addresses are in use"},
		{noRecord, "DNS has no record of n1, n2; the last known addresses are in use"},
		{answer{after: 5 * time.Second, ips: good.ips}, "DNS takes more than 2s to resolve n1, n2"},
	} {
		inBubble(t, c.want, func(t *testing.T, dns *fakeDNS, r *resolver) {
			w := &Watcher{DataDir: t.TempDir(), Changed: func() {}, Log: slog.New(slog.DiscardHandler),
				Addresses: func() []string { return []string{"n2:1", "n1:1", "n1:2", "192.0.2.9:1", "/socket"} }}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go w.run(ctx, r)
			synctest.Wait()

			dns.Store(&c.then)
			restarted := newResolver(dns.ask)
			if err := restarted.load(w.DataDir); err != nil {
				t.Fatal(err)
			}
			if got := fmt.Sprint(restarted.fallback(ctx, "n2")); got != "[192.0.2.1]" {
				t.Errorf("a new process falls back to %s, want the saved address", got)
			}
			time.Sleep(time.Minute)
			if got := w.Problem(); !strings.HasPrefix(got, c.want) {
				t.Errorf("got problem %q", got)
			}
			dns.Store(&good)
			time.Sleep(silent.after + 2*watchEvery)
			if got := w.Problem(); got != "" {
				t.Errorf("after the repair, got problem %q", got)
			}
		})
	}
}

func TestLoadKeepsNewerAddresses(t *testing.T) {
	inBubble(t, "newer", func(t *testing.T, dns *fakeDNS, r *resolver) {
		dir := t.TempDir()
		timedLookup(t, r)
		err := r.save(dir)
		dns.Store(&moved)
		timedLookup(t, r)
		if err = errors.Join(err, r.load(dir)); err != nil || fmt.Sprint(r.remembered("n1")) != "[192.0.2.2]" {
			t.Errorf("got %v, %v; want the newer address", r.remembered("n1"), err)
		}
		if err := os.WriteFile(filepath.Join(dir, fileName), []byte("{"), 0o600); err != nil || r.load(dir) == nil {
			t.Errorf("a damaged file was accepted (%v)", err)
		}
	})
}

func TestDialTriesEveryAddress(t *testing.T) {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) {
		switch address {
		case "192.0.2.1:1":
			conn, _ := net.Pipe()
			return conn, nil
		case "192.0.2.2:1":
			return nil, syscall.ECONNREFUSED
		}
		<-ctx.Done()
		return nil, ctx.Err()
	}
	for _, c := range []struct {
		ips   string
		after time.Duration
		err   error
	}{
		{"192.0.2.1 192.0.2.3", 0, nil},
		{"192.0.2.2 192.0.2.1", 0, nil},
		{"2001:db8::1 192.0.2.1", nextAddressAfter, nil},
		{"192.0.2.2 192.0.2.3", time.Second, syscall.ECONNREFUSED},
	} {
		inBubble(t, c.ips, func(t *testing.T, dns *fakeDNS, r *resolver) {
			dns.Store(&answer{ips: c.ips})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			began := time.Now()
			conn, err := r.dial(ctx, "tcp", "n1:1", dial)
			if took := time.Since(began); !errors.Is(err, c.err) || (conn == nil) == (err == nil) || took != c.after {
				t.Errorf("got %v, %v after %s; want error %v after %s", conn, err, took, c.err, c.after)
			}
		})
	}
}
