//go:build e2e

package dashboard

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/apiserver/fleetstore"
	"ferryman/model"
)

// sampleFleet starts a server with count clusters. A few of them have a rollout, a failure or a
// stale report; the rest are healthy.
func sampleFleet(t testing.TB, count int) *server {
	t.Helper()
	const failedOver = 23 * time.Minute
	samples := map[string]*sample{
		"orders": replicated("orders", "postgresql", "17.5").withBackups(3*time.Hour).
			failedOver("db2", failedOver).upgrading("17.6"),
		"sessions-us": replicated("sessions-us", "redis", "7.4.2").failingOver(),
		"billing": replicated("billing", "postgresql", "16.9").withBackups(5*time.Hour).
			rolledBack("16.10", `start on db2 failed: could not access file "pg_partman_bgw"`),
		"catalog":     replicated("catalog", "postgresql", "17.5").withBackups(time.Hour).baking("17.6"),
		"subscribers": grouped("subscribers").withBackups(9 * time.Hour),
	}
	teams := []string{"accounts", "analytics", "audit", "cart", "geo", "identity", "inventory", "ledger", "mail",
		"media", "pricing", "quotas", "reviews", "search", "shipping", "tickets", "webhooks"}
	for i := 0; len(samples) < count-1; i++ {
		name := teams[i/2%len(teams)] + []string{"-eu", "-us"}[i%2]
		if round := i / 2 / len(teams); round > 0 {
			name += fmt.Sprint("-", round)
		}
		if i/2%3 == 0 {
			samples[name] = replicated(name, "redis", "7.4.2")
		} else {
			samples[name] = replicated(name, "postgresql", "17.6").withBackups(time.Duration(i*137%1300+9) * time.Minute)
		}
	}
	s := newServer(t, append(slices.Collect(maps.Keys(samples)), "warehouse")...)
	s.samples = samples
	store, err := fleetstore.Open(s.config.Store)
	must(t, err)
	storeHistory(store, "orders", samples["orders"].ago(failedOver))
	storeReport(t, store, "warehouse", replicated("warehouse", "postgresql", "15.13").withBackups(time.Hour), 14*time.Minute)
	must(t, store.Flush())
	must(t, store.Close())
	s.start()
	for name, one := range samples {
		s.report(name, one.Report)
	}
	return s
}

// storeHistory stores an hour of replication lag, and the outage of a failover.
func storeHistory(store *fleetstore.Store, name string, failover time.Time) {
	now, noise := time.Now().Truncate(fleet.SampleEvery), rand.New(rand.NewPCG(1, 1))
	for i := 360; i > 0; i-- {
		at, x := now.Add(-time.Duration(i)*fleet.SampleEvery), float64(i)
		lags := map[string]int64{
			"db2": int64(90e3 + 40e3*math.Sin(x/9) + 40e3*noise.Float64()),
			"db3": int64(330e3 + 110e3*math.Sin(x/23) + 90e3*noise.Float64()),
		}
		if after := at.Sub(failover).Minutes(); after > 0 {
			lags["db2"] += int64(1.6e6 * math.Exp(-after))
		}
		store.PutSample(name, fleet.Sample{Time: at, LagBytes: lags})
	}
	store.PutOutages(name, []fleet.Outage{{From: failover.Add(-5 * time.Second), To: failover.Add(790 * time.Millisecond),
		Status: model.WritesUnavailable, Code: "lease-expired", Reason: "primary db2 is unreachable"}})
}

// storeReport stores a report that arrived some time ago.
func storeReport(t testing.TB, store *fleetstore.Store, name string, s *sample, age time.Duration) {
	t.Helper()
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	must(t, json.NewEncoder(z).Encode(s.Report))
	must(t, z.Close())
	store.PutReport(name, packed.Bytes(), s.ago(age))
}

func (b *browser) rows() []string {
	b.t.Helper()
	return eval[[]string](b, `$$("tr[data-cluster]").map((r) => r.dataset.cluster + " " + r.dataset.health)`)
}

func TestFleetPageWithFortyClusters(t *testing.T) {
	s, b := sampleFleet(t, 40), newBrowser(t)
	b.signIn(s.url())
	b.await(".heading", "40 clusters")
	want := []string{"sessions-us critical", "warehouse stale", "billing warning", "subscribers warning",
		"catalog busy", "orders busy", "accounts-eu ok"}
	if got := b.rows(); len(got) != 40 || !slices.Equal(got[:len(want)], want) {
		t.Fatalf("got rows %q, want 40 that begin with %q", got, want)
	}
	b.await(`tr[data-cluster="orders"]`, "Available", "PostgreSQL 17.5, 17.6", agentVersion, "Running 1/3", "3h00m ago")
	b.await(`tr[data-cluster="sessions-us"]`, "Unavailable", "Redis 7.4.2", "failover from db1")
	b.await(`tr[data-cluster="warehouse"]`, "Unknown", "stopped reporting")

	t.Log("a row that moves to the top keeps the focus, and the page does not scroll")
	const focus = `[document.activeElement.textContent, String(scrollY)]`
	b.press("/" + strings.Repeat(keyDown, 40))
	before := eval[[2]string](b, focus)
	if before[0] != "webhooks-us" || before[1] == "0" {
		t.Fatalf("focus and scroll position are %q, want the last row", before)
	}
	s.report("webhooks-us", replicated("webhooks-us", "redis", "7.4.2").failingOver().Report)
	b.await(`tr[data-cluster="webhooks-us"][data-health="critical"]`)
	if after := eval[[2]string](b, focus); after != before || b.rows()[1] != "webhooks-us critical" {
		t.Errorf("focus and scroll position changed from %q to %q; the rows are %q", before, after, b.rows())
	}

	t.Log("the keyboard opens a cluster, and going back returns to its row")
	b.press(keyEnter)
	b.await("#problems", "ferryman failover NODE --primary-is-dead")
	b.call("POST", "/back", object{}, nil)
	b.awaitTrue(focus+`.join() === arguments[0].join()`, before)

	t.Log("filters")
	b.press("/ndb 8.4")
	b.awaitTrue(`$$("tr[data-cluster]").map((r) => r.dataset.cluster).join() === "subscribers"`)
	b.press(keyTab + keyEnter)
	b.await(`.tile[data-health="critical"][aria-pressed="true"]`, "2")
	b.await(".fleet", "No cluster matches")

	t.Log("a standby cluster is healthy without writes")
	standby := replicated("mail-eu", "postgresql", "17.6")
	standby.Writes = model.Writes{Status: model.WritesUnavailable, Code: model.CodeStandby}
	s.report("mail-eu", standby.Report)
	b.show("mail-eu")
	b.await(`.cluster[data-health="ok"] #writes`, "Standby")

	t.Log("an invalid file shows on its own cluster")
	s.write(filepath.Join(s.config.Fleet.Dir, "geo-eu.yaml"), "nodse: 3\n")
	b.show("geo-eu")
	b.await("#problems", "nodse")
}

func TestUpdatesKeepScrollPositionAndFocus(t *testing.T) {
	s, b := newServer(t, "orders"), newBrowser(t)
	s.start()
	orders := replicated("orders", "postgresql", "17.5")
	for i := range 60 {
		orders.event(time.Minute, "request", model.EventRequested, "", fmt.Sprint("event number ", i))
	}
	s.report("orders", orders.Report)
	b.signIn(s.url())
	b.show("orders")
	const place = `[document.activeElement.ariaLabel, scrollY, Math.round($('[data-seq="40"]').getBoundingClientRect().top)].join()`
	eval[any](b, `void ($("#events ol").focus(), $("#events ol").scrollTop = 900, scrollTo(0, 120))`)
	b.settle()
	before := eval[string](b, place)
	orders.event(0, "request", model.EventRequested, "", "the newest event")
	s.report("orders", orders.Report)
	b.await("#events", "the newest event")
	if after := eval[string](b, place); after != before || !strings.HasPrefix(after, "Events, newest first,120,") {
		t.Errorf("the focus and positions changed from %q to %q", before, after)
	}

	t.Log("new sections appear above the list")
	s.report("orders", orders.failingOver().Report)
	b.await("#timeline", "Old primary fenced")
	b.await("#problems")
	if after := eval[string](b, place); !strings.HasPrefix(after, "Events, newest first,") {
		t.Errorf("the focus and positions are %q", after)
	}
}

func TestStaleReportsAreNeverShownAsHealthy(t *testing.T) {
	s, b := newServer(t, "orders"), newBrowser(t)
	s.start()
	report := func() { s.report("orders", replicated("orders", "postgresql", "17.5").withBackups(time.Hour).Report) }
	report()
	b.signIn(s.url())
	b.await(`tr[data-health="ok"]`, "Available")

	t.Log("the api-server stops")
	s.stop()
	b.await(".banner", "The api-server is not responding")
	b.assertNothingHealthy()
	b.screenshot("fleet-disconnected", 0)
	s.start()
	b.await(`tr[data-health="ok"]`, "Available")
	b.show("orders")
	b.await(".box.good.primary", "healthy")
	s.stop()
	b.await(".banner", "The api-server is not responding")
	b.assertNothingHealthy()

	t.Log("the cluster stops reporting while the page is open")
	s.config.StaleAfter = 3 * time.Second
	s.start()
	b.await("#connection", "Live")
	pageWait.Until(t, "the cluster is healthy", func() error {
		if report(); len(b.texts(`.cluster[data-health="ok"]`)) == 0 {
			return fmt.Errorf("the page says %q", b.texts(".heading"))
		}
		return nil
	})
	b.await("#problems", "stopped reporting")
	b.assertNothingHealthy()
}

// TestBehindAProxy uses an authenticating proxy that adds a path prefix, and then stops forwarding
// without closing any connection.
func TestBehindAProxy(t *testing.T) {
	s, b := newServer(t, "orders"), newBrowser(t)
	s.config.Viewer.TokenFile, s.config.Viewer.ProxyHeader, s.config.Viewer.ProxyAddresses = "", "X-User", "127.0.0.0/8"
	s.start()
	s.report("orders", replicated("orders", "redis", "7.4.2").Report)
	b.open(s.url() + "/")
	b.await(".sign-in", "authenticating proxy")

	var silent, expired atomic.Bool
	forward := http.StripPrefix("/databases", &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(&url.URL{Scheme: "http", Host: s.address})
		r.Out.Header.Set("X-User", "kim")
	}})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if expired.Load() {
			http.Redirect(w, r, "/login", http.StatusFound)
			return
		}
		forward.ServeHTTP(silencer{w, &silent, r.Context().Done()}, r)
	}))
	defer proxy.Close()
	defer proxy.CloseClientConnections()
	defer b.open("about:blank")
	b.open(proxy.URL + "/databases/")
	b.await(".top", "kim", "Live")
	b.show("orders")
	silent.Store(true)
	b.await(".banner", "The api-server is not responding")
	b.assertNothingHealthy()

	t.Log("the proxy's session ends")
	expired.Store(true)
	b.await(".sign-in", "reload this page")
}

// silencer holds back the rest of a response once silent is set.
type silencer struct {
	http.ResponseWriter
	silent *atomic.Bool
	done   <-chan struct{}
}

func (s silencer) Unwrap() http.ResponseWriter { return s.ResponseWriter }

func (s silencer) Write(p []byte) (int, error) {
	if s.silent.Load() {
		<-s.done
	}
	return s.ResponseWriter.Write(p)
}

func TestSignIn(t *testing.T) {
	s, b := newServer(t, "orders").withTLS(), newBrowser(t)
	s.start()
	b.open(s.url() + "/ui/#/clusters/orders")
	b.awaitTrue(`document.activeElement.id === "token"`)
	b.press(clusterToken("orders") + keyEnter)
	b.await(".sign-in [role=alert]", "not the viewer token")
	b.screenshot("sign-in", 0)

	b.signIn(s.url())
	b.await(`tr[data-health="stale"]`, "has not sent its status yet")
	visible := eval[string](b, `location.href + document.cookie + JSON.stringify([localStorage, sessionStorage])`)
	if visible != s.url()+"/ui/[{},{}]" {
		t.Errorf("scripts can read %q", visible)
	}
	var jar struct {
		Cookies []struct {
			Name, Value string
			Secure      bool
		}
	}
	b.devTools("Network.getCookies", object{}, &jar)
	if len(jar.Cookies) != 1 || !jar.Cookies[0].Secure {
		t.Fatalf("the cookies are %+v, want a secure one", jar.Cookies)
	}

	t.Log("signing out in a second window ends the session in both, also for a copy of the cookie")
	banners := b.watch(".banner")
	var first string
	var second struct{ Handle string }
	b.call("GET", "/window", nil, &first)
	b.call("POST", "/window/new", object{"type": "window"}, &second)
	b.call("POST", "/window", object{"handle": second.Handle}, nil)
	b.open(s.url() + "/")
	b.await("#connection", "Live")
	b.click("#sign-out")
	b.await(".sign-in")
	b.call("POST", "/window", object{"handle": first}, nil)
	b.await(".sign-in")
	assertLacks(t, banners(), "not responding")
	request, err := http.NewRequest("GET", s.url()+fleet.PathClusters, nil)
	must(t, err)
	request.AddCookie(&http.Cookie{Name: jar.Cookies[0].Name, Value: jar.Cookies[0].Value})
	response, err := s.client.Do(request)
	must(t, err)
	if response.Body.Close(); response.StatusCode != http.StatusUnauthorized {
		t.Errorf("the cookie still gets %s", response.Status)
	}

	t.Log("replacing the token ends the session")
	b.signIn(s.url())
	banners = b.watch(".banner")
	s.write(s.config.Viewer.TokenFile, "another-viewer-token-of-the-tests")
	b.await(".sign-in")
	assertLacks(t, banners(), "not responding")
}

func TestHTMLInReportsIsEscaped(t *testing.T) {
	const markup = `<img src=x onerror=alert(1)></td><script>alert(2)</script>&amp;"'` + "`<b>code</b>`"
	const shown = `<img src=x onerror=alert(1)></td><script>alert(2)</script>&amp;"'`
	s, b := newServer(t, "orders"), newBrowser(t)
	s.start()
	one := replicated("orders", "postgresql", "OLD").withBackups(time.Hour).failedOver("db3", time.Minute).
		rolledBack("NEW", "REASON")
	one.instance("db3").Warnings = []string{"REASON"}
	one.Decision.Waits = []model.Wait{{Rule: model.RuleRepair, Code: "dead", Reason: "REASON"}}
	raw, err := json.Marshal(one.Report)
	must(t, err)
	quoted, err := json.Marshal(markup)
	must(t, err)
	text := string(raw)
	for _, word := range []string{"db1", "db2", "db3", "OLD", "NEW", "REASON", "postgresql", "eu-west", "/mnt", agentVersion} {
		text = strings.ReplaceAll(text, word, string(quoted[1:len(quoted)-1])+word)
	}
	var report model.Report
	must(t, json.Unmarshal([]byte(text), &report))
	s.report("orders", report)

	assertText := func(selectors ...string) {
		t.Helper()
		for _, selector := range selectors {
			b.await(selector, shown)
		}
		if made := b.texts("main img, main script, main b"); len(made) > 0 {
			t.Errorf("the text became %d elements", len(made))
		}
		if !eval[bool](b, "document.documentElement.scrollWidth <= innerWidth") {
			t.Error("long names make the page scroll sideways")
		}
	}
	b.signIn(s.url())
	assertText(".fleet th p", `td[data-column="Database"]`, `td[data-column="Agent"]`)
	b.show("orders")
	assertText("#problems", ".facts", ".box", ".zone", ".track", ".activity", "#timeline", "#events", "#nodes",
		"#backups", "#lag .u-legend")
	b.screenshot("markup", 0)
	eval[any](b, `void (location.hash = "#/clusters/" + encodeURIComponent(arguments[0]))`, markup)
	assertText(".empty", ".top nav")

	if got := b.consoleErrors(); len(got) > 0 {
		t.Errorf("the browser's console says %q", got)
	}
	const parse = `(() => { try { document.body.innerHTML = "<p>"; return "parsed" } catch (e) { return e.name } })()`
	if got := eval[string](b, parse); got != "TypeError" || len(b.consoleErrors()) == 0 {
		t.Errorf("assigning to innerHTML: got %s, want a violation of the content security policy", got)
	}
}
