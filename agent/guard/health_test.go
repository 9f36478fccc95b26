package guard

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/sentinel"
	"ferryman/dbhooks"
	"ferryman/model"
)

// statusOnlyEngine is an engine that supports only status queries.
type statusOnlyEngine struct {
	dbhooks.Engine
	status func(context.Context) (model.Instance, error)
}

func (l statusOnlyEngine) Status(ctx context.Context) (model.Instance, error) { return l.status(ctx) }

func healthOf(ctx context.Context, l lease, status func(context.Context) (model.Instance, error)) *health {
	return newHealth(ctx, func(context.Context) (dbhooks.Engine, error) { return statusOnlyEngine{status: status}, nil }, func() lease { return l })
}

func TestHealth(t *testing.T) {
	t.Parallel()
	primary := model.Instance{Running: true, Role: model.RolePrimary, Writable: true, Healthy: true, Epoch: 3}
	closed := model.Instance{Running: true, Role: model.RolePrimary, Reason: "fenced: accepts no writes"}
	replica := model.Instance{Running: true, Role: model.RoleReplica, Streaming: true, Healthy: true, Lag: 1 << 20, Epoch: 3}
	broken := model.Instance{Running: true, Role: model.RoleReplica, Reason: "no route"}
	full := model.Instance{Running: true, Role: model.RoleReplica, Streaming: true, Refuses: "its disk is full"}
	hung := model.Instance{Running: true, Reason: "does not answer"}
	manual, held, lost := lease{}, lease{held: true, enforced: true}, lease{enforced: true}
	tests := []struct {
		name, method, path string
		in                 model.Instance
		lease              lease
		want               int
		reason             string // a substring
	}{
		{"primary with its lease", "GET", "/primary", primary, held, 200, ""},
		{"primary at the /read-write alias", "GET", "/read-write", primary, held, 200, ""},
		{"primary without a lease", "GET", "/primary", primary, lost, 503, "lease is not held"},
		{"primary where failover is manual", "GET", "/primary", primary, manual, 200, ""},
		{"fenced primary", "GET", "/primary", closed, held, 503, "fenced: accepts no writes"},
		{"replica as primary", "GET", "/primary", replica, held, 503, "does not accept writes"},
		{"stopped database as primary", "GET", "/primary", model.Instance{}, held, 503, "not running"},
		{"hung database as primary", "GET", "/primary", hung, held, 503, "does not answer"},

		{"replica", "GET", "/replica", replica, manual, 200, ""},
		{"replica within the lag limit", "GET", "/replica?lag=1MiB", replica, manual, 200, ""},
		{"replica above the lag limit", "GET", "/replica?lag=1048575", replica, manual, 503, "lag is 1MiB"},
		{"replica within a lag limit in Patroni's units", "GET", "/replica?lag=1MB", replica, manual, 200, ""},
		{"replica above a lag limit in Patroni's units", "GET", "/replica?lag=1023kB", replica, manual, 503, "lag is 1MiB"},
		{"replica with a malformed lag", "GET", "/replica?lag=much", replica, manual, 400, `"much"`},
		{"broken replica", "GET", "/replica", broken, manual, 503, "no route"},
		{"replica that cannot write to its disk", "GET", "/replica", full, manual, 200, ""},
		{"primary as replica", "GET", "/replica", primary, held, 503, "not a replica"},
		{"fenced primary as replica", "GET", "/replica", closed, lost, 503, "not a replica"},

		{"read from a replica", "GET", "/read-only", replica, manual, 200, ""},
		{"read from the primary", "GET", "/read-only", primary, held, 200, ""},
		{"read from the primary without a lease", "GET", "/read-only", primary, lost, 503, "lease"},
		{"read from a broken replica", "GET", "/read-only", broken, manual, 503, "no route"},
		{"read from a fenced primary", "GET", "/read-only", closed, lost, 200, ""},
		{"read from a fenced primary that may be behind", "GET", "/read-only?lag=1MiB", closed, lost, 503, "unknown"},
		{"read from a hung database", "GET", "/read-only", hung, lost, 503, "does not answer"},

		{"healthy", "GET", "/health", replica, lost, 200, ""},
		{"hung", "GET", "/health", hung, held, 503, "does not answer"},

		{"HEAD", "HEAD", "/primary", primary, held, 200, ""},
		{"OPTIONS", "OPTIONS", "/primary", replica, held, 503, ""},
		{"POST", "POST", "/primary", primary, held, 405, ""},
		{"unknown", "GET", "/", primary, held, 404, ""},
		{"unknown subpath", "GET", "/primary/x", primary, held, 404, ""},
	}
	for _, tt := range tests {
		h := healthOf(t.Context(), tt.lease, func(context.Context) (model.Instance, error) { return tt.in, nil })
		w := httptest.NewRecorder()
		h.handler().ServeHTTP(w, httptest.NewRequest(tt.method, tt.path, nil))
		if w.Code != tt.want {
			t.Errorf("%s: got %d %s, want %d", tt.name, w.Code, w.Body, tt.want)
			continue
		}
		if tt.method != "GET" && tt.want != 405 && w.Body.Len() > 0 {
			t.Errorf("%s: got the body %q, want none", tt.name, w.Body)
		}
		if tt.method != "GET" || w.Code == 404 {
			continue
		}
		var got answer
		if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil {
			t.Errorf("%s: the body %q: %v", tt.name, w.Body, err)
		}
		want := answer{Role: tt.in.Role, Writable: tt.in.Writable, Epoch: tt.in.Epoch, Lease: "none", Lag: tt.in.Lag, Reason: got.Reason}
		if tt.lease.held {
			want.Lease = "held"
		}
		if got != want || !strings.Contains(got.Reason, tt.reason) || (got.Reason == "") != (w.Code == 200) {
			t.Errorf("%s: got %+v; want %+v with the reason %q", tt.name, got, want, tt.reason)
		}
	}
}

// Concurrent and repeated requests share one status query.
func TestHealthChecksShareOneQuery(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var looks atomic.Int32
		h := healthOf(t.Context(), lease{}, func(context.Context) (model.Instance, error) {
			looks.Add(1)
			time.Sleep(100 * time.Millisecond)
			return model.Instance{Running: true, Healthy: true}, nil
		})
		all := func() {
			var asks sync.WaitGroup
			for range 50 {
				asks.Go(func() {
					if _, err := h.cachedStatus(t.Context()); err != nil {
						t.Error(err)
					}
				})
			}
			asks.Wait()
		}
		all()
		all()
		if got := looks.Load(); got != 1 {
			t.Errorf("status queries for 100 requests: got %d, want 1", got)
		}
		time.Sleep(fresh)
		all()
		if got := looks.Load(); got != 2 {
			t.Errorf("status queries after a while: got %d, want 2", got)
		}
	})
}

// Every request is answered within a second, even if the first client has disconnected.
func TestHealthOfAHungDatabase(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := healthOf(t.Context(), lease{}, func(ctx context.Context) (model.Instance, error) {
			<-ctx.Done()
			return model.Instance{Running: true, Reason: "does not answer"}, nil
		})
		var asks sync.WaitGroup
		for i := range 20 {
			asks.Go(func() {
				time.Sleep(time.Duration(i) * 60 * time.Millisecond)
				began := time.Now()
				w := httptest.NewRecorder()
				h.handler().ServeHTTP(w, httptest.NewRequest("GET", "/health", nil))
				if took := time.Since(began); w.Code != http.StatusServiceUnavailable || took > time.Second {
					t.Errorf("got %d after %v, want 503 within a second", w.Code, took)
				}
			})
		}
		asks.Wait()
	})
}

// The engine is created as soon as that becomes possible.
func TestHealthWithoutAnEngine(t *testing.T) {
	t.Parallel()
	failed := errors.New("no such program")
	h := newHealth(t.Context(), func(context.Context) (dbhooks.Engine, error) { return nil, failed }, func() lease { return lease{} })
	if _, err := h.cachedStatus(t.Context()); !errors.Is(err, failed) {
		t.Errorf("look: got %v, want %v", err, failed)
	}
	h.engine = func(context.Context) (dbhooks.Engine, error) {
		return statusOnlyEngine{status: func(context.Context) (model.Instance, error) { return model.Instance{Running: true}, nil }}, nil
	}
	h.seen.at = time.Time{}
	if in, err := h.cachedStatus(t.Context()); !in.Running || err != nil {
		t.Errorf("look: got %+v, %v; want it running", in, err)
	}
}

// A load balancer must not drop a primary only because the engine cannot observe it.
func TestHealthWhenTheEngineFails(t *testing.T) {
	t.Parallel()
	corrupt := errors.New("the marker is corrupt")
	held := lease{held: true, enforced: true}
	self, until := sentinel.Instance{ID: "a"}, Boottime()+time.Hour
	named := sentinel.Topology{Self: self, Primary: self, Until: until}
	for _, tt := range []struct {
		name    string
		err     error
		lease   lease
		told    sentinel.Topology
		stopped bool
		want    int
	}{
		{name: "lease held", err: corrupt, lease: held, want: 200},
		{name: "lease expired", err: corrupt, lease: lease{enforced: true}, told: named, want: 503},
		{name: "process stopped", err: corrupt, lease: held, stopped: true, want: 503},
		{name: "timeout", err: context.DeadlineExceeded, lease: held, want: 503},
		{name: "manual failover, primary", err: corrupt, told: named, want: 200},
		{name: "manual failover, replica", err: corrupt, told: sentinel.Topology{Self: self, Until: until}, want: 503},
		{name: "manual failover, stale topology", err: corrupt, told: sentinel.Topology{Self: self, Primary: self}, want: 503},
	} {
		h := healthOf(t.Context(), tt.lease, func(context.Context) (model.Instance, error) {
			return model.Instance{}, tt.err
		})
		h.topology = func() sentinel.Topology { return tt.told }
		h.processRuns = func() bool { return !tt.stopped }
		w := httptest.NewRecorder()
		if h.handler().ServeHTTP(w, httptest.NewRequest("GET", "/primary", nil)); w.Code != tt.want {
			t.Errorf("%s: /primary = %d, want %d: %s", tt.name, w.Code, tt.want, w.Body)
		}
	}
}

func TestOnlyTheFirstFailedCheckDrains(t *testing.T) {
	t.Parallel()
	for state, want := range map[string]int{"": 503, "UP; name=primary/n1": 404, "UP 7/8;": 404, "NOLB;": 503, "DOWN;": 503} {
		r := &http.Request{Header: http.Header{"X-Haproxy-Server-State": {state}}}
		if got := failureCode(r); got != want {
			t.Errorf("%q: got %d, want %d", state, got, want)
		}
	}
}

func TestAStoppingPoolerKeepsDraining(t *testing.T) {
	t.Parallel()
	for state, want := range map[string]int{"": 503, "UP; name=poolers/n1": 404, "NOLB;": 404, "DOWN;": 503} {
		r := &http.Request{Header: http.Header{"X-Haproxy-Server-State": {state}}}
		if got := poolerFailureCode(r); got != want {
			t.Errorf("%q: got %d, want %d", state, got, want)
		}
	}
}
