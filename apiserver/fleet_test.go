package apiserver

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/model"
)

const viewerToken = "viewer-secret"

// site is a fleet's server and its files. Tests call the handler and the scan directly.
type site struct {
	*Server
	t    *testing.T
	dir  string
	mux  http.Handler
	stop func()
}

// newSite serves the named clusters. Each has the token NAME-secret.
func newSite(t *testing.T, clusters ...string) *site {
	s := &site{t: t, dir: t.TempDir()}
	for _, dir := range []string{"clusters", "tokens", "provisioners"} {
		s.check(os.Mkdir(s.path(dir), 0o700))
	}
	s.write("viewer-token", viewerToken)
	for _, name := range clusters {
		s.write("clusters/"+name+".yaml", "generation: 1\nnodes: 3\ncluster: "+name+"\n")
		s.write("tokens/"+name+".token", name+"-secret\n")
	}
	s.start(s.fleetConfig())
	return s
}

func (s *site) fleetConfig() Config {
	return Config{Viewer: Viewer{TokenFile: s.path("viewer-token")},
		Fleet: Fleet{Dir: s.path("clusters"), TokensDir: s.path("tokens"),
			ProvisionersDir: s.path("provisioners"), StateDir: s.path("hosts")}}
}

// start replaces the server.
func (s *site) start(config Config) {
	if s.stop != nil {
		s.stop()
	}
	server, err := New(config)
	s.check(err)
	s.Server = server
	s.mux, s.stop = s.handler(), sync.OnceFunc(func() {
		if server.registry.close(); server.directory != nil {
			server.directory.writes.Close()
		}
	})
	s.t.Cleanup(s.stop)
	if s.directory != nil {
		s.rescan()
	}
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }

func (s *site) write(name, text string) {
	s.t.Helper()
	s.check(os.WriteFile(s.path(name), []byte(text), 0o700))
}

func (s *site) rescan() {
	s.directory.scan()
	s.directory.scan()
}

// do sends a request such as "GET /path". Headers are pairs of name and value.
func (s *site) do(request, token, body string, headers ...string) *httptest.ResponseRecorder {
	method, path, _ := strings.Cut(request, " ")
	r, w := httptest.NewRequest(method, path, strings.NewReader(body)), httptest.NewRecorder()
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	s.mux.ServeHTTP(w, r)
	return w
}

// expect sends a request, checks the status, and returns the body.
func (s *site) expect(status int, request, token, body string, headers ...string) string {
	s.t.Helper()
	w := s.do(request, token, body, headers...)
	if w.Code != status {
		s.t.Fatalf("%s with token %q: got %d %s, want %d", request, token, w.Code, w.Body, status)
	}
	return w.Body.String()
}

func view[T any](s *site, path string) (out T) {
	s.t.Helper()
	s.check(json.Unmarshal([]byte(s.expect(200, "GET "+fleet.PathClusters+path, viewerToken, "")), &out))
	return out
}

func (s *site) served(name string) string {
	s.t.Helper()
	return s.expect(200, "GET /clusters/"+name+"/desired_state", name+"-secret", "")
}

// codes returns the codes of a cluster's problems.
func (s *site) codes(name string) string {
	s.t.Helper()
	var codes []string
	for _, p := range view[fleet.Cluster](s, "/"+name).Summary.Problems {
		codes = append(codes, p.Code)
	}
	return strings.Join(codes, " ")
}

func (s *site) encode(r model.Report) string {
	raw, err := json.Marshal(r)
	s.check(err)
	return string(raw)
}

func (s *site) report(name string, r model.Report) {
	s.t.Helper()
	s.expect(204, "POST /clusters/"+name+"/status", name+"-secret", s.encode(r))
}

// healthy returns the report of a primary n1 and a replica n2 that is 100 bytes behind, with the
// given events.
func healthy(events ...uint64) model.Report {
	r := model.Report{Time: time.Now(), View: model.View{Self: "b", Term: 2,
		Nodes: map[model.NodeID]model.NodeView{}}}
	r.State = model.State{Cluster: "c-1", Members: map[model.NodeID]model.Member{},
		Primary:  model.Primary{Node: "a", Slot: "db", Epoch: 1},
		Complete: map[model.Part]model.Goal{model.PartDatabase: {Generation: 1}}}
	for i, id := range []model.NodeID{"a", "b"} {
		in := model.Instance{Running: true, Healthy: true, Version: "7.0", History: "h",
			Role: model.RolePrimary, Writable: true, Position: 1000}
		if i > 0 {
			in.Role, in.Writable, in.Position = model.RoleReplica, false, 900
		}
		r.State.Members[id] = model.Member{ID: id, Name: fmt.Sprint("n", i+1)}
		r.View.Nodes[id] = model.NodeView{Known: true, Reachable: true, Status: model.NodeStatus{
			Services: []model.ServiceStatus{{Slot: "db", Engine: "redis", Instance: in}}}}
	}
	for _, seq := range events {
		r.State.LastEvent = seq
		r.State.Events = append(r.State.Events, model.Event{Seq: seq, Time: time.Unix(int64(seq), 0), Text: "event"})
	}
	return r
}

func TestClusterTokenGivesAccessOnlyToItsCluster(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders", "carts")
	for _, route := range []string{"GET /clusters/%s/desired_state", "GET /clusters/%s/current_hosts",
		"POST /clusters/%s/desired_hosts", "POST /clusters/%s/status", "GET /clusters/%s/status"} {
		for _, token := range []string{"", "carts-secret", viewerToken} {
			s.expect(401, fmt.Sprintf(route, "orders"), token, "{}")
		}
		s.expect(401, fmt.Sprintf(route, "unknown"), "orders-secret", "{}")
	}
	for _, suffix := range []string{"", "/events", "/history"} {
		s.expect(200, "GET /api/v1/clusters/orders"+suffix, "orders-secret", "")
		s.expect(401, "GET /api/v1/clusters/orders"+suffix, "carts-secret", "")
		s.expect(401, "GET /api/v1/clusters/unknown"+suffix, "carts-secret", "")
		s.expect(404, "GET /api/v1/clusters/unknown"+suffix, viewerToken, "")
	}
	for _, path := range []string{fleet.PathClusters, fleet.PathStream, "/metrics"} {
		s.expect(401, "GET "+path, "orders-secret", "")
		s.expect(401, "GET "+path, "", "")
	}
	s.report("orders", healthy())
	s.expect(204, "GET /clusters/carts/status", "carts-secret", "")

	s.write("tokens/orders.token", "rotated")
	s.expect(401, "GET /clusters/orders/status", "orders-secret", "")
	s.expect(200, "GET /clusters/orders/status", "rotated", "")
	s.write("tokens/orders.token", "")
	s.expect(401, "GET /clusters/orders/status", "", "")
	s.rescan()
	if got := s.codes("orders"); got != "token" {
		t.Errorf("with an empty token file, the problems are %q", got)
	}
	s.write("tokens/orders.token", "carts-secret")
	s.rescan()
	if got := s.codes("orders"); got != "shared-token" {
		t.Errorf("with another cluster's token, the problems are %q", got)
	}
	s.write("tokens/orders.token", viewerToken)
	s.rescan()
	if got := s.codes("orders"); got != "shared-token" {
		t.Errorf("with the viewer token, the problems are %q", got)
	}
}

func TestInvalidFileAffectsOnlyItsCluster(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		spoil func(*site)
		want  string
	}{
		"unknown key":   {func(s *site) { s.write("clusters/orders.yaml", "nodes: 1\nnoodles: 1\n") }, "noodles"},
		"empty":         {func(s *site) { s.write("clusters/orders.yaml", "") }, "orders.yaml"},
		"too large":     {func(s *site) { s.write("clusters/orders.yaml", strings.Repeat("#", 1<<17)) }, "too large"},
		"other cluster": {func(s *site) { s.write("clusters/orders.yaml", "cluster: carts\nnodes: 1\n") }, "carts"},
		"two files":     {func(s *site) { s.write("clusters/orders.yml", "nodes: 1\n") }, "same cluster"},
		"bad envelope":  {func(s *site) { s.write("clusters/orders.json", `{"payload": "!"}`) }, "envelope"},
		"removed":       {func(s *site) { s.check(os.Remove(s.path("clusters/orders.yaml"))) }, "orders.yaml is missing"},
		"link to a token": {func(s *site) {
			s.check(os.Remove(s.path("clusters/orders.yaml")))
			s.check(os.Symlink("../tokens/carts.token", s.path("clusters/orders.yaml")))
		}, "escapes"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, "orders", "carts")
			s.report("orders", healthy())
			s.report("carts", healthy())
			valid := s.served("orders")
			test.spoil(s)
			s.write("clusters/carts.yaml", "nodes: 5\n")
			s.rescan()
			if s.served("orders") != valid || s.served("carts") != "nodes: 5\n" {
				t.Errorf("serving %q and %q", s.served("orders"), s.served("carts"))
			}
			w := s.do("GET /clusters/orders/current_hosts", "orders-secret", "")
			if got := w.Header().Get(HeaderProblem); w.Code != 200 || !strings.Contains(got, test.want) {
				t.Errorf("the agents get %d and the problem %q, want %q", w.Code, got, test.want)
			}
			all := view[fleet.Fleet](s, "").Clusters
			if all[0].Name != "orders" || s.codes("orders") != fleet.CodeInvalidFile || all[1].Health != fleet.HealthOK {
				t.Errorf("the fleet is %+v", all)
			}
			metrics := s.expect(200, "GET /metrics", viewerToken, "")
			for _, line := range []string{`valid{cluster="orders"} 0`, `valid{cluster="carts"} 1`} {
				if !strings.Contains(metrics, "ferryman_fleet_desired_state_"+line) {
					t.Errorf("the metrics lack %s", line)
				}
			}
			// After a restart there is no valid version, and agents keep the one that they have.
			s.start(s.fleetConfig())
			s.expect(503, "GET /clusters/orders/desired_state", "orders-secret", "")
		})
	}
}

func TestDirectoryChangesUpdateTheServedClusters(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	first := s.served("orders")
	names := func() (all []string) {
		for _, c := range view[fleet.Fleet](s, "").Clusters {
			all = append(all, c.Name)
		}
		return all
	}
	for _, name := range []string{".orders.yaml.swp", "orders.yaml~", "#orders.yaml#", ".#orders.yaml", "4913",
		"orders.yaml.tmp", "orders.yaml.orig", "orders.yaml.sig", "release.pub", "README.md", ".gitlab-ci.yml"} {
		s.write("clusters/"+name, "nodes: 1\n")
	}
	s.rescan()
	if f := view[fleet.Fleet](s, ""); len(f.Clusters) != 1 || len(f.Problems) > 0 || s.served("orders") != first {
		t.Errorf("other files changed the fleet: %+v", f)
	}

	s.write("clusters/orders.yaml", "nodes: 1")
	s.directory.scan()
	s.write("clusters/orders.yaml", "nodes: 12")
	s.directory.scan()
	if got := s.served("orders"); got != first {
		t.Errorf("serving %q, which only one scan has seen", got)
	}

	s.check(os.Rename(s.path("clusters"), s.path("old")))
	s.rescan()
	if f := view[fleet.Fleet](s, ""); len(f.Problems) != 1 || s.served("orders") != first {
		t.Errorf("without the directory, the fleet is %+v", f)
	}

	s.check(os.Mkdir(s.path("checkout"), 0o700))
	s.write("checkout/orders.yaml", "nodes: 4\n")
	s.write("checkout/carts.json", `{"nodes": 2}`)
	s.write("tokens/carts.token", "carts-secret")
	s.check(os.Symlink("checkout", s.path("clusters")))
	s.rescan()
	if s.served("orders") != "nodes: 4\n" || s.served("carts") != `{"nodes": 2}` {
		t.Errorf("after a new checkout, serving %q and %q", s.served("orders"), s.served("carts"))
	}

	s.check(os.Remove(s.path("checkout/carts.json")))
	s.check(os.Remove(s.path("tokens/carts.token")))
	s.write("checkout/my cluster.yaml", "nodes: 1\n")
	s.rescan()
	if f := view[fleet.Fleet](s, ""); !slices.Equal(names(), []string{"orders"}) || len(f.Problems) != 1 {
		t.Errorf("after retiring a cluster and misnaming a file, the fleet is %+v", f)
	}
}

func TestSignedFileTakesPrecedence(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	s.report("orders", healthy())
	signed := string(source.Envelope{Type: source.PayloadType, Payload: []byte(s.served("orders"))}.Marshal())
	s.write("clusters/orders.yaml", "\ufeff"+s.served("orders")) // signing drops a byte order mark
	s.write("clusters/orders.json", signed)
	s.rescan()
	if s.served("orders") != signed || s.codes("orders") != "" {
		t.Errorf("serving %q with the problems %q", s.served("orders"), s.codes("orders"))
	}
	s.write("clusters/orders.yaml", "cluster: orders\ngeneration: 2\nnodes: 5\n")
	s.rescan()
	if s.served("orders") != signed || s.codes("orders") != "unsigned-change" {
		t.Errorf("after an unsigned change, serving %q with the problems %q", s.served("orders"), s.codes("orders"))
	}
}

func TestEachClusterHasItsOwnProvisioner(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders", "carts")
	const ask = "POST /clusters/orders/desired_hosts"
	s.expect(501, ask, "orders-secret", `{"numDesiredHosts": 1}`)
	s.write("program", "#!/bin/sh\nif [ $1 = list ]; then echo orders-n4; else echo $FERRYMAN_CLUSTER $* >>"+
		s.path("calls")+"; fi\n")
	s.check(os.Symlink(s.path("program"), s.path("provisioners/orders")))
	s.rescan()
	// Another test's child process may hold the new program open for writing for a moment.
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline) &&
		s.do("GET /clusters/orders/current_hosts", "orders-secret", "").Code != 200; {
	}
	s.expect(200, ask, "orders-secret", `{"numDesiredHosts": 2, "term": 9, "lostHosts": ["carts-n1", "n1", "orders-n2"]}`)
	s.registry.get("orders").hosts.Load().workers.Wait()
	raw, err := os.ReadFile(s.path("calls"))
	s.check(err)
	calls := slices.Sorted(strings.Lines(string(raw)))
	if want := []string{"orders create orders-n5\n", "orders remove orders-n2\n"}; !slices.Equal(calls, want) {
		t.Errorf("the program was called as %q, want %q", calls, want)
	}
	s.expect(501, "POST /clusters/carts/desired_hosts", "carts-secret", `{"numDesiredHosts": 1, "term": 1}`)

	s.write("hosts/carts.json", "damaged")
	s.start(s.fleetConfig())
	s.expect(409, ask, "orders-secret", `{"numDesiredHosts": 2, "term": 8}`)
	s.expect(503, "GET /clusters/carts/current_hosts", "carts-secret", "")

	s.check(os.Remove(s.path("provisioners/orders")))
	s.rescan()
	s.expect(503, "GET /clusters/orders/current_hosts", "orders-secret", "")
}

func TestConfigForOneClusterOrMany(t *testing.T) {
	t.Parallel()
	for _, config := range []Config{
		{Fleet: Fleet{Dir: "d"}},
		{Fleet: Fleet{Dir: "d", TokensDir: "t"}, Provisioner: Static{}},
		{Viewer: Viewer{ProxyHeader: "X-User"}},
		{Viewer: Viewer{ProxyHeader: "X-User", ProxyAddresses: "proxy.example"}},
	} {
		if _, err := New(config); err == nil {
			t.Errorf("New accepted %+v", config)
		}
	}
}
