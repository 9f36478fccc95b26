package dashboard

import (
	"compress/gzip"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/model"
)

// reports is a fleet.Source with a raw report for each cluster.
type reports map[string]string

func (reports) Fleet() fleet.Fleet       { return fleet.Fleet{} }
func (reports) Changed() <-chan struct{} { return nil }

func (s reports) Cluster(name string) (fleet.Cluster, bool) {
	raw, ok := s[name]
	return fleet.Cluster{Summary: fleet.Summary{Name: name}, Report: json.RawMessage(raw)}, ok
}

func (reports) Events(string, int) (fleet.Events, bool) {
	return fleet.Events{Events: []model.Event{{Seq: 1, Kind: "passage"}, {Seq: 2, Kind: "member"}}}, true
}

func (reports) History(string, time.Duration) (fleet.History, bool) { return fleet.History{}, true }

// get requests a path with headers given as name and value.
func get(source reports, path string, headers ...string) *httptest.ResponseRecorder {
	r, w := httptest.NewRequest("GET", path, nil), httptest.NewRecorder()
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	mux := http.NewServeMux()
	mux.HandleFunc(RouteFiles, ServeFile)
	mux.HandleFunc(RouteCluster, Config{Source: source}.ServeCluster)
	mux.ServeHTTP(w, r)
	return w
}

func TestRoutes(t *testing.T) {
	t.Parallel()
	source := reports{"orders": "{}"}
	for _, test := range []struct {
		path        string
		status      int
		contentType string
	}{
		{"/ui/", 200, "text/html"},
		{"/ui/js/app.js", 200, "text/javascript"},
		{"/ui/lib/LICENSES.txt", 200, "text/plain"},
		{"/ui/js/", 404, "text/plain"},
		{"/ui/js/types.d.ts", 404, "text/plain"},
		{"/ui/api/clusters/missing", 404, "text/plain"},
		{"/ui/api/clusters/orders", 200, "application/json"},
	} {
		w := get(source, test.path)
		if got := w.Header().Get("Content-Type"); w.Code != test.status || !strings.HasPrefix(got, test.contentType) {
			t.Errorf("GET %s: got %d %s, want %d %s", test.path, w.Code, got, test.status, test.contentType)
		}
		if policy := w.Header().Get("Content-Security-Policy"); !strings.Contains(policy, "default-src 'none'") ||
			strings.Contains(policy, "unsafe") {
			t.Errorf("GET %s: the content security policy is %q", test.path, policy)
		}
	}
}

func TestCompressionAndRevalidation(t *testing.T) {
	t.Parallel()
	const path = "/ui/js/app.js"
	plain := get(nil, path, "Accept-Encoding", "br, gzip;q=0")
	if encoding := plain.Header().Get("Content-Encoding"); encoding != "" {
		t.Fatalf("a client that refuses gzip got %s", encoding)
	}
	z, err := gzip.NewReader(get(nil, path, "Accept-Encoding", "deflate, gzip").Body)
	if err != nil {
		t.Fatal(err)
	}
	if body, err := io.ReadAll(z); err != nil || string(body) != plain.Body.String() {
		t.Errorf("the compressed file differs from the plain one (%v)", err)
	}
	etag := plain.Header().Get("ETag")
	if w := get(nil, path, "If-None-Match", etag); w.Code != http.StatusNotModified {
		t.Errorf("revalidation returned %d", w.Code)
	}
	if w := get(nil, "/ui/js/api.js", "If-None-Match", etag); w.Code != http.StatusOK {
		t.Errorf("another file's ETag returned %d", w.Code)
	}
}

// The assets may use only half of the first view's 150 kB, which leaves the rest for data.
func TestAssetSizeBudget(t *testing.T) {
	t.Parallel()
	total := 0
	for _, file := range staticFiles() {
		total += len(file.compressed())
	}
	if total > 75_000 {
		t.Errorf("the static files have %d compressed bytes, want at most 75000", total)
	}
}

func TestPageShowsEventsWithoutAReadableReport(t *testing.T) {
	t.Parallel()
	for _, raw := range []string{"", `{"state": 1}`} {
		page, ok := clusterPage(reports{"orders": raw}, "orders", false)
		if !ok || page.Overview != nil || len(page.Events) != 2 || page.Events[1].Kind != "update" {
			t.Errorf("report %q: got %+v, want the events, newest first, and no overview", raw, page)
		}
	}
}

func TestPageShowsCommandsFromOutside(t *testing.T) {
	t.Parallel()
	const report = `{"state": {"cluster": "c"}, "decision": {"waits": [{"code": "frozen", "reason": "run ` + "`ferryman unfreeze`" + `"}]}}`
	w := httptest.NewRecorder()
	r := httptest.NewRequest("GET", "/ui/api/clusters/orders", nil)
	r.SetPathValue("name", "orders")
	Config{Source: reports{"orders": report}, FromOutside: true}.ServeCluster(w, r)
	if body := w.Body.String(); !json.Valid(w.Body.Bytes()) || !strings.Contains(body, "`ferryman unfreeze --cluster orders`") {
		t.Errorf("got %s", body)
	}
}
