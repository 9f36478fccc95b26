package apiserver

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/model"
)

func unavailable(events ...uint64) model.Report {
	r := healthy(events...)
	r.View.Nodes["a"].Status.Services[0].Instance.Running = false
	return r
}

func TestFleetOrderAndStaleness(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, "a-fine", "b-frozen", "c-silent", "d-new", "e-down", "f-odd")
		s.report("c-silent", healthy())
		time.Sleep(DefaultStaleAfter + time.Second)
		frozen := healthy()
		frozen.State.Frozen = &model.Hold{By: "ann"}
		s.report("a-fine", healthy())
		s.report("b-frozen", frozen)
		s.report("e-down", unavailable())
		s.expect(204, "POST /clusters/f-odd/status", "f-odd-secret", `{"state": 7}`)
		var got []string
		for _, c := range view[fleet.Fleet](s, "").Clusters {
			got = append(got, fmt.Sprint(c.Name, " ", c.Health, " ", c.Writes.Status))
		}
		want := []string{"e-down critical unavailable", "c-silent stale unknown", "d-new stale unknown",
			"f-odd stale unknown", "b-frozen warning available", "a-fine ok available"}
		if !slices.Equal(got, want) {
			t.Errorf("got  %q\nwant %q", got, want)
		}
		metrics := s.expect(200, "GET /metrics", viewerToken, "")
		for line, want := range map[string]bool{
			`cluster_stale{cluster="c-silent"} 1`: true, `cluster_stale{cluster="a-fine"} 0`: true,
			`writes_available{cluster="e-down"} 0`: true, `writes_available{cluster="c-silent"}`: false,
			`report_age_seconds{cluster="c-silent"} 101`: true, `replication_lag_bytes{cluster="a-fine"} 100`: true,
		} {
			if strings.Contains(metrics, "ferryman_fleet_"+line) != want {
				t.Errorf("metrics contain %s: got %t", line, !want)
			}
		}
		outages := view[fleet.History](s, "/c-silent/history").Outages
		if len(outages) != 1 || outages[0].Code != fleet.CodeStale || !outages[0].To.IsZero() {
			t.Errorf("the outages of a stale cluster are %+v", outages)
		}
	})
}

func TestClusterIsStaleWithoutReports(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, "orders")
		poll := func(status int, token string, times int, want string) {
			t.Helper()
			for range times {
				time.Sleep(2 * time.Second)
				s.expect(status, "GET /clusters/orders/current_hosts", token, "")
			}
			if got := s.codes("orders"); got != want {
				t.Errorf("after %d requests with token %s, the problems are %q, want %q", times, token, got, want)
			}
		}
		s.report("orders", healthy())
		poll(200, "orders-secret", 15, "")
		poll(401, "old-secret", 9, "")
		poll(401, "old-secret", 2, "wrong-token stale")
		poll(200, "orders-secret", 11, "stale")
		s.report("orders", healthy())
		poll(200, "orders-secret", 1, "")
	})
}

func (s *site) events(name string) (seqs []uint64) {
	for _, e := range view[fleet.Events](s, "/"+name+"/events").Events {
		seqs = append(seqs, e.Seq)
	}
	return seqs
}

func TestReportsEventsAndHistorySurviveARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, "orders")
		config := s.fleetConfig()
		config.Store = s.path("data/fleet.db")
		s.start(config)
		s.report("orders", healthy(1, 2, 3))
		time.Sleep(20 * time.Second)
		s.report("orders", unavailable(2, 3, 4))
		time.Sleep(7 * time.Second)
		last := healthy(4, 5, 6)
		last.State.Outages = []model.Outage{{From: time.Now().Add(-7 * time.Second), To: time.Now(), Status: model.WritesUnavailable}}
		s.report("orders", last)
		before := view[fleet.History](s, "/orders/history")
		if o := before.Outages; len(before.Samples) != 2 || before.Samples[0].LagBytes["n2"] != 100 ||
			len(o) != 1 || o[0].To.Sub(o[0].From) != 7*time.Second {
			t.Fatalf("the history is %+v", before)
		}
		cookie, signedOut := s.signIn(viewerToken), s.signIn(viewerToken)
		s.expect(204, "DELETE "+fleet.PathSession, "", "", "Cookie", signedOut)

		s.start(config)
		s.expect(401, "GET "+fleet.PathClusters, "", "", "Cookie", signedOut)
		if got := s.expect(200, "GET /clusters/orders/status", "orders-secret", ""); got != s.encode(last) {
			t.Errorf("the report is %s", got)
		}
		if got := s.events("orders"); !slices.Equal(got, []uint64{1, 2, 3, 4, 5, 6}) {
			t.Errorf("the events are %v", got)
		}
		if after := view[fleet.History](s, "/orders/history"); fmt.Sprint(after) != fmt.Sprint(before) {
			t.Errorf("the history is %+v, and was %+v", after, before)
		}
		s.expect(200, "GET "+fleet.PathClusters, "", "", "Cookie", cookie)

		// Samples expire, and a retired cluster's data do too.
		time.Sleep(fleet.SampleRetention + time.Minute)
		store := s.registry.store
		s.check(store.Prune(time.Now(), func(string) bool { return false }))
		if samples, _ := store.Samples("orders", time.Time{}); len(samples) > 0 || len(s.events("orders")) != 6 {
			t.Errorf("after a day, there are the samples %v and the events %v", samples, s.events("orders"))
		}
		s.check(store.Prune(time.Now().Add(fleet.Retention), func(string) bool { return false }))
		if report, _, _ := store.Report("orders"); report != nil {
			t.Error("a retired cluster's report is kept for ever")
		}
	})
}

func TestStoredReportIsStaleUntilItsLeaderIsHeard(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, r := newSite(t, "orders"), healthy()
		config := s.fleetConfig()
		config.Store, r.View.Hosts.Known = s.path("fleet.db"), true
		s.start(config)
		s.report("orders", r)
		check := func(when string, stale, mayAccept bool) {
			t.Helper()
			got := view[fleet.Cluster](s, "/orders").Summary.Health
			if got == fleet.HealthStale != stale || s.registry.get("orders").mayAcceptWrites(time.Now()) != mayAccept {
				t.Errorf("%s: the health is %s; want stale %t, may accept writes %t", when, got, stale, mayAccept)
			}
		}
		poll := func() { s.do("GET /clusters/orders"+source.PathCurrentHosts, "orders-secret", "") }
		time.Sleep(time.Second)
		s.start(config)
		check("after a restart", true, true)
		poll()
		check("after a poll", false, true)
		time.Sleep(s.registry.silentAfter() + time.Second)
		check("without further polls", true, false)
		s.start(config)
		time.Sleep(reportDue)
		poll()
		check("after a poll when a report is due", true, false)
		s.report("orders", r)
		check("after a report", false, true)
	})
}

func TestTimeWithoutReportsIsUnknownUnlessTheClusterAccountsForIt(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		orEarlier bool
		want      string
	}{
		{false, "unavailable 1m0s"},
		{true, "unknown 2m0s, unavailable 1m0s"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, r := newSite(t, "orders"), healthy()
			s.report("orders", r)
			time.Sleep(3 * time.Minute)
			r.Time = time.Now()
			observing := r
			observing.Writes, observing.Decision.Waits = model.Writes{Status: model.WritesUnknown}, []model.Wait{{Code: "observing"}}
			s.report("orders", observing)
			r.State.Outages = []model.Outage{{From: r.Time.Add(-time.Minute), To: r.Time, Status: model.WritesUnavailable, OrEarlier: tt.orEarlier}}
			s.report("orders", r)
			var got []string
			for _, o := range view[fleet.History](s, "/orders/history").Outages {
				got = append(got, fmt.Sprint(o.Status, " ", o.To.Sub(o.From)))
			}
			if strings.Join(got, ", ") != tt.want {
				t.Errorf("%+v: got %q", tt, got)
			}
		})
	}
}

func TestStoredEventsAreBounded(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	config := s.fleetConfig()
	config.Store = s.path("fleet.db")
	s.start(config)
	store := s.registry.store
	for _, last := range []uint64{10, fleet.MaxEvents + 5} { // the first ten are stored twice
		for seq := range last {
			store.PutEvent("orders", model.Event{Seq: seq + 1, Time: time.Unix(1, 0)})
		}
		s.check(store.Flush())
	}
	if events, err := store.Events("orders"); err != nil || len(events) != fleet.MaxEvents || events[0].Seq != 6 {
		t.Errorf("got %d events, %v", len(events), err)
	}
}

func TestDamagedStoreDoesNotStopTheServer(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	s.write("fleet.db", strings.Repeat("damaged ", 4096))
	config := s.fleetConfig()
	config.Store = s.path("fleet.db")
	s.start(config)
	s.report("orders", healthy(1, 2))
	s.report("orders", healthy(2, 3))
	f := view[fleet.Fleet](s, "")
	if len(f.Problems) != 1 || f.Problems[0].Code != problemStore || len(s.events("orders")) != 3 {
		t.Errorf("the fleet is %+v with the events %v", f, s.events("orders"))
	}
}

func TestEventsAreServedAfterTheStoreIsDamaged(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	config := s.fleetConfig()
	config.Store = s.path("fleet.db")
	s.start(config)
	s.check(os.Truncate(config.Store, 0))
	s.report("orders", healthy(1, 2))
	s.report("orders", healthy(2, 3))
	for range 2 { // the first read panics inside bbolt, which keeps its locks
		if got := s.events("orders"); len(got) != 3 {
			t.Errorf("the events are %v", got)
		}
	}
	if err := s.registry.store.Flush(); err == nil || !strings.Contains(err.Error(), "damaged") {
		t.Errorf("got %v, want an error about the damage", err)
	}
}

func TestBootstrapIsNotDowntime(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	noPrimary := unavailable()
	noPrimary.State.Primary = model.Primary{}
	for i, step := range []struct {
		report  model.Report
		outages int
	}{{noPrimary, 0}, {unavailable(), 0}, {healthy(), 0}, {unavailable(), 1}} {
		s.report("orders", step.report)
		if got := view[fleet.History](s, "/orders/history").Outages; len(got) != step.outages {
			t.Errorf("after report %d, the outages are %+v", i, got)
		}
	}
}

func TestTwoClustersUnderOneNameAreReportedAsAProblem(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, other := newSite(t, "orders"), healthy()
		other.State.Cluster = "c-2"
		expect := func(r model.Report, want string) {
			t.Helper()
			if s.report("orders", r); s.codes("orders") != want {
				t.Errorf("the problems are %q, want %q", s.codes("orders"), want)
			}
		}
		expect(healthy(), "")
		expect(other, "")
		expect(healthy(), "two-clusters")
		expect(healthy(), "two-clusters")
		time.Sleep(DefaultStaleAfter + time.Second)
		expect(healthy(), "")
	})
}

func TestReportWithAnInvalidTimeAffectsOnlyItsCluster(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	s.expect(204, "POST /clusters/orders/status", "orders-secret",
		`{"time": "2026-01-01T00:00:00Z", "state": {"events": [{"time": "2026-01-01T00:00:00+24:00"}]}}`)
	if all := view[fleet.Fleet](s, "").Clusters; len(all) != 1 || all[0].Health != fleet.HealthStale {
		t.Errorf("the fleet is %+v", all)
	}
}

func TestReportLimits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, "orders", "carts")
		const post = "POST /clusters/orders/status"
		s.expect(413, post, "orders-secret", "["+strings.Repeat("{},", maxObjects)+"{}]")
		s.expect(413, post, "orders-secret", "["+strings.Repeat("0,", maxValues+1)+"0]")
		for range reportBurst - 2 {
			s.expect(204, post, "orders-secret", "{}")
		}
		s.expect(429, post, "orders-secret", "{}")
		s.report("carts", healthy())
		time.Sleep(time.Second)
		s.report("orders", healthy())

		deposed := unavailable()
		deposed.View.Term--
		s.report("orders", deposed)
		if got := s.codes("orders"); got != "" {
			t.Errorf("a former leader's delayed report caused the problems %q", got)
		}
		time.Sleep(overtakeWindow)
		s.report("orders", deposed)
		if s.codes("orders") == "" {
			t.Error("a recovered cluster with a lower term cannot report")
		}
	})
}

func (s *site) signIn(token string) (cookie string) {
	s.t.Helper()
	w := s.do("POST "+fleet.PathSession, "", `{"token": "`+token+`"}`, "Content-Type", "application/json")
	cookies := w.Result().Cookies()
	if w.Code != 204 || len(cookies) != 1 || !cookies[0].HttpOnly || cookies[0].SameSite != http.SameSiteStrictMode ||
		strings.Contains(cookies[0].String(), token) {
		s.t.Fatalf("signing in: got %d and the cookies %v", w.Code, cookies)
	}
	return cookies[0].Name + "=" + cookies[0].Value
}

func TestViewerAuthentication(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, "orders")
		const list, signIn = "GET " + fleet.PathClusters, "POST " + fleet.PathSession
		s.expect(401, signIn, "", `{"token": "orders-secret"}`, "Content-Type", "application/json")
		s.expect(415, signIn, "", `{"token": "`+viewerToken+`"}`, "Content-Type", "text/plain")
		cookie := s.signIn(viewerToken)
		s.expect(200, list, "", "", "Cookie", cookie)
		s.expect(401, list, "", "", "Cookie", strings.Replace(cookie, "=", "=9", 1))
		s.expect(401, "POST /clusters/orders/status", "", "{}", "Cookie", cookie)
		s.write("viewer-token", "rotated")
		s.expect(401, list, "", "", "Cookie", cookie)
		cookie = s.signIn("rotated")
		time.Sleep(sessionLength)
		s.expect(401, list, "", "", "Cookie", cookie)

		// Test requests come from 192.0.2.1.
		for addresses, status := range map[string]int{"192.0.2.1": 200, "::1, 192.0.2.0/24": 200, "192.0.2.2": 401} {
			config := s.fleetConfig()
			config.Viewer = Viewer{ProxyHeader: "X-User", ProxyAddresses: addresses}
			s.start(config)
			s.expect(status, list, "", "", "X-User", "ann")
			s.expect(401, list, "", "")
		}

		config := s.fleetConfig()
		config.Viewer = Viewer{}
		s.start(config)
		s.expect(401, list, "", "")
		single := Config{Document: s.path("clusters/orders.yaml")}
		s.start(single)
		s.expect(200, list+"/orders", "", "")
		single.TokenFile = s.path("tokens/orders.token")
		s.start(single)
		s.expect(401, list, "", "")
		s.expect(200, list, "", "", "Cookie", s.signIn("orders-secret"))
	})
}

func TestStream(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	config := s.fleetConfig()
	config.StaleAfter = 100 * time.Millisecond
	s.start(config)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	s.check(err)
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx, listener) }()
	defer func() {
		stop()
		s.check(<-done)
	}()
	request, err := http.NewRequest("GET", "http://"+listener.Addr().String()+fleet.PathStream, nil)
	s.check(err)
	request.Header.Set("Authorization", "Bearer "+viewerToken)
	response, err := (&http.Client{Timeout: time.Minute}).Do(request)
	s.check(err)
	defer response.Body.Close()
	lines := bufio.NewScanner(response.Body)
	next := func(event string, into any) {
		t.Helper()
		for lines.Scan() {
			if lines.Text() == "event: "+event && lines.Scan() {
				s.check(json.Unmarshal([]byte(strings.TrimPrefix(lines.Text(), "data: ")), into))
				return
			}
		}
		t.Fatalf("the stream ended before the event %s: %v", event, lines.Err())
	}
	var all fleet.Fleet
	if next(fleet.StreamFleet, &all); len(all.Clusters) != 1 || !response.Uncompressed {
		t.Fatalf("the first event is %+v; compressed: %t", all, response.Uncompressed)
	}
	s.report("orders", healthy(7))
	var one fleet.Summary
	if next(fleet.StreamCluster, &one); one.LastEvent == nil || one.LastEvent.Seq != 7 {
		t.Fatalf("after a report, got %+v", one)
	}
	for one.Health != fleet.HealthStale {
		next(fleet.StreamCluster, &one)
	}
	s.write("clusters/carts.yaml", "nodes: 1\n")
	for len(all.Clusters) != 2 {
		next(fleet.StreamFleet, &all)
	}
	stop()
	for lines.Scan() {
	}
	s.check(lines.Err())
}
