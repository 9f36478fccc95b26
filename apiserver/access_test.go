package apiserver

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
	"ferryman/internal/unattended"
	"ferryman/model"
)

// credentials are what a person or program sends. The zero value has none.
type credentials struct {
	token  string
	key    *remote.Operator
	cookie *http.Cookie
}

// teams is a server with the clusters orders and billing, and people by name.
type teams struct {
	*site
	people map[string]credentials
}

var testKeyring = unattended.Keyring{Key: "recovery"}

func newTeams(t *testing.T, prepare func(*site)) *teams {
	s := &teams{newSite(t, "orders", "billing"), map[string]credentials{"nobody": {}, "wrong-token": {token: "wrong"},
		"admin-token": {token: adminToken}, "viewer-token": {token: viewerToken}, "recovery": {token: testKeyring.EnrollmentToken()},
		"agent": {token: "orders-secret"}, "other-agent": {token: "billing-secret"}}}
	s.write("admin", adminToken)
	s.write(KeyringFile, s.json(testKeyring))
	config := s.fleetConfig()
	config.AdminTokenFile, config.Fleet.Keyring = s.path("admin"), s.path(KeyringFile)
	config.Store, config.Artefacts = s.path("fleet.db"), s.path("provisioners")
	s.check(os.RemoveAll(s.path("hosts"))) // or the server would take itself for an upgraded one
	prepare(s.site)
	s.start(config)
	t.Cleanup(func() { s.artefacts.Close() })
	return s
}

// key returns a person's public key, which it creates if necessary.
func (s *teams) key(name string) model.OperatorKey {
	if s.people[name].key == nil {
		operator, _, err := remote.NewOperator()
		s.check(err)
		s.people[name] = credentials{key: &operator}
	}
	return s.people[name].key.Key(name)
}

func (s *teams) request(who, request string, body any) *http.Request {
	method, path, _ := strings.Cut(request, " ")
	c, raw := s.people[who], s.json(body)
	r := httptest.NewRequest(method, path, strings.NewReader(raw))
	r.Header.Set("Content-Type", "application/json")
	if c.token != "" {
		r.Header.Set("Authorization", "Bearer "+c.token)
	}
	if c.cookie != nil {
		r.AddCookie(c.cookie)
	}
	if c.key != nil {
		signature, err := c.key.SignRequest(remote.Request{Host: r.Host, Method: method, Target: r.URL.Path + "?" + r.URL.RawQuery,
			BodyDigest: remote.Digest([]byte(raw))}, time.Now())
		s.check(err)
		r.Header.Set(remote.HeaderSignature, signature)
	}
	return r
}

// serve ends a long poll or stream after its first output.
func (s *teams) serve(r *http.Request) *httptest.ResponseRecorder {
	ctx, cancel := context.WithCancel(r.Context())
	cancel()
	w := httptest.NewRecorder()
	s.mux.ServeHTTP(w, r.WithContext(ctx))
	return w
}

func (s *teams) as(who string, status int, request string, body any) *httptest.ResponseRecorder {
	s.t.Helper()
	w := s.serve(s.request(who, request, body))
	if w.Code != status {
		s.t.Fatalf("%s as %s: got %d %s, want %d", request, who, w.Code, w.Body, status)
	}
	return w
}

func (s *teams) enroll(name string, migrate bool) (tokens remote.Tokens) {
	w := s.as("recovery", 200, "POST "+remote.PathAdministrators, remote.Enrollment{Key: s.key(name), Migrate: migrate})
	s.check(json.Unmarshal(w.Body.Bytes(), &tokens))
	return tokens
}

// invite also signs in a viewer's browser, as NAME-browser.
func (s *teams) invite(name string, role remote.Role, cluster string) {
	g := remote.Grant{Name: name, Role: role, TokenDigest: remote.Digest([]byte(name + "-personal"))}
	if role == remote.RoleOperator {
		g = operatorGrant("", s.key(name))
	}
	s.as("admin-token", 200, "POST "+fleet.PathClusters+"/"+cluster+remote.PathGrants, g)
	if role == remote.RoleViewer {
		s.people[name] = credentials{token: name + "-personal"}
		w := s.as("nobody", 204, "POST "+fleet.PathSession, fleet.SignIn{Token: name + "-personal"})
		s.people[name+"-browser"] = credentials{cookie: w.Result().Cookies()[0]}
	}
}

// reportKeys has a cluster report the keys that it has added and revoked.
func (s *teams) reportKeys(cluster string, added, revoked []model.OperatorKey) {
	r := healthy()
	r.State.Remote = model.Remote{Added: added, Revoked: revoked}
	s.report(cluster, r)
}

const revokeEverywhere = "POST " + remote.PathServer + remote.PathRevocations

func TestEveryRouteWithEveryRole(t *testing.T) {
	t.Parallel()
	s := newTeams(t, func(*site) {})
	s.enroll("admin", false)
	s.enroll("former-admin", false)
	s.key("stranger")
	for prefix, cluster := range map[string]string{"": "orders", "other-": "billing", "former-": "orders"} {
		s.invite(prefix+"operator", remote.RoleOperator, cluster)
		s.invite(prefix+"viewer", remote.RoleViewer, cluster)
	}
	for _, name := range []string{"former-admin", "former-operator", "former-viewer"} {
		s.as("admin", 200, revokeEverywhere, remote.Revocation{Name: name})
	}
	s.people["admin-browser"] = credentials{
		cookie: s.as("nobody", 204, "POST "+fleet.PathSession, fleet.SignIn{Token: adminToken}).Result().Cookies()[0]}

	const (
		administrators = "admin admin-token "
		operators      = administrators + "operator "
		viewers        = operators + "viewer viewer-browser viewer-token admin-browser "
		anyViewer      = viewers + "other-operator other-viewer other-viewer-browser"
		public         = "*"
	)
	admitted := map[string]string{
		"GET /clusters/{name}/desired_state":   "agent",
		"POST /clusters/{name}/desired_hosts":  "agent",
		"GET /clusters/{name}/current_hosts":   "agent",
		"POST /clusters/{name}/status":         "agent",
		"GET /clusters/{name}/status":          "agent",
		"GET /clusters/{name}/calls":           "agent",
		"POST /clusters/{name}/calls/{ticket}": "agent",
		"POST /clusters/{name}/leaderless":     "agent",
		"POST /clusters/{name}/join_request":   "agent",
		"POST /clusters/{name}/join_token":     "agent",
		"POST /clusters/{name}/ticket":         "", // only a new host
		"GET /clusters/{name}/setup":           operators,
		"DELETE /clusters/{name}/setup":        operators,
		"PUT /clusters/{name}/setup":           administrators, // orders was not created here
		"PUT /clusters/{name}/reattach":        administrators,

		"POST /api/v1/clusters/{name}/calls":       operators,
		"GET /api/v1/clusters/{name}/desired_file": operators,
		"PUT /api/v1/clusters/{name}/desired_file": operators,
		"GET /api/v1/clusters/{name}/grants":       operators,
		"POST /api/v1/clusters/{name}/grants":      operators,
		"POST /api/v1/clusters/{name}/revocations": operators,
		"GET /api/v1/clusters/{name}":              viewers + "agent",
		"GET /api/v1/clusters/{name}/events":       viewers + "agent",
		"GET /api/v1/clusters/{name}/history":      viewers + "agent",
		"GET /ui/api/clusters/{name}":              viewers + "agent",

		"GET /api/v1/clusters":        anyViewer,
		"GET /api/v1/stream":          anyViewer,
		"GET /metrics":                anyViewer,
		"GET /api/v1/grants":          administrators,
		"POST /api/v1/revocations":    administrators,
		"GET /api/v1/viewer_token":    administrators,
		"PUT /api/v1/viewer_token":    administrators,
		"PUT /api/v1/admin_token":     administrators,
		"POST /api/v1/administrators": "recovery",

		"GET /api/v1/session":      public,
		"POST /api/v1/session":     public,
		"DELETE /api/v1/session":   public,
		"GET /artefacts/{path...}": public,
		"GET /{$}":                 public,
		"GET /ui":                  public,
		"GET /ui/{file...}":        public,
	}
	routes := s.routes()
	maps.Copy(routes, s.pages())
	if got, want := slices.Sorted(maps.Keys(routes)), slices.Sorted(maps.Keys(admitted)); !slices.Equal(got, want) {
		t.Fatalf("the routes are\n%q\nbut the table has\n%q", got, want)
	}
	patterns := slices.DeleteFunc(slices.Sorted(maps.Keys(admitted)), func(p string) bool { return p == "DELETE "+fleet.PathSession })
	for _, pattern := range append(patterns, "DELETE "+fleet.PathSession) { // that one signs the browsers out
		request := strings.NewReplacer("{name}", "orders", "{$}", "", "{file...}", "").Replace(pattern)
		for who := range s.people {
			w := s.serve(s.request(who, request, "a body that no route accepts"))
			want := admitted[pattern] == public || slices.Contains(strings.Fields(admitted[pattern]), who)
			if got := w.Code != 401 && w.Code != 403; got != want {
				t.Errorf("%s as %s: got %d %s", request, who, w.Code, w.Body)
			}
			// An answer names only the caller's own clusters.
			if text := w.Body.String(); admitted[pattern] == anyViewer && want {
				isOther := strings.HasPrefix(who, "other-")
				seesAll := strings.HasPrefix(who, "admin") || who == "viewer-token"
				if strings.Contains(text, `"orders"`) == isOther || strings.Contains(text, "billing") != (isOther || seesAll) {
					t.Errorf("%s as %s: got %s", request, who, text)
				}
			}
		}
	}
}

func TestSignatureCoversTheRequest(t *testing.T) {
	t.Parallel()
	s := newTeams(t, func(*site) {})
	s.enroll("admin", false)
	signed := s.request("admin", revokeEverywhere, remote.Revocation{Name: "alice"}).Header
	for request, status := range map[string]int{revokeEverywhere: 400, "POST " + ordersPath + remote.PathRevocations: 401} {
		r := s.request("nobody", request, remote.Revocation{Name: "bob"})
		if r.Header = signed; s.serve(r).Code != status {
			t.Errorf("%s with another request's signature: want %d", request, status)
		}
	}
	if _, err := remote.OpenRequest(signed.Get(remote.HeaderSignature), time.Now().Add(3*time.Minute)); err == nil {
		t.Error("the signature does not expire")
	}
	other := httptest.NewTLSServer(nil) // for its certificate, which has example.com
	other.Close()
	s.config.TLS = &tls.Config{Certificates: other.TLS.Certificates}
	s.as("admin", 200, "GET https://example.com"+fleet.PathClusters, nil)
	s.as("admin", 401, "GET https://staging.test"+fleet.PathClusters, nil)
}

func TestRevocation(t *testing.T) {
	t.Parallel()
	s := newTeams(t, func(*site) {})
	s.enroll("admin", false)
	const billingPath = fleet.PathClusters + "/billing"
	for _, name := range []string{"alice", "bob", "carol"} {
		s.invite(name, remote.RoleOperator, "orders")
		s.invite(name, remote.RoleOperator, "billing")
	}
	s.reportKeys("orders", []model.OperatorKey{s.key("admin"), s.key("uninvited")}, []model.OperatorKey{s.key("carol")})
	s.as("uninvited", 401, "GET "+ordersPath, nil)
	s.as("carol", 403, "GET "+ordersPath, nil)
	s.as("alice", 409, "POST "+ordersPath+remote.PathGrants, operatorGrant("", s.key("carol")))
	s.as("alice", 400, "POST "+ordersPath+remote.PathGrants, remote.Grant{Name: "x", Role: remote.RoleAdministrator, Key: s.key("x").Public()})

	s.as("alice", 409, "POST "+ordersPath+remote.PathRevocations, remote.Revocation{Name: "admin"})
	s.as("alice", 409, "POST "+ordersPath+remote.PathRevocations, remote.Revocation{Name: "alice"})
	s.as("alice", 200, "POST "+ordersPath+remote.PathRevocations, remote.Revocation{Name: "bob"})
	s.as("bob", 403, "GET "+ordersPath, nil)
	s.as("bob", 200, "GET "+billingPath, nil)

	// The administrator's key under her name neither protects alice nor is revoked with her.
	s.as("alice", 200, "POST "+ordersPath+remote.PathGrants, operatorGrant("", s.people["admin"].key.Key("alice")))
	s.as("admin", 200, revokeEverywhere, remote.Revocation{Name: "alice"})
	s.config.Provisioner = nil
	s.artefacts.Close()
	s.start(s.config)
	s.as("alice", 401, "GET "+ordersPath, nil)
	s.as("alice", 401, "GET "+billingPath, nil)
	s.as("admin", 200, "GET "+ordersPath+remote.PathDesiredFile, nil)
}

func TestMigration(t *testing.T) {
	t.Parallel()
	for _, byRoot := range []bool{false, true} {
		s := newTeams(t, func(s *site) { s.check(os.MkdirAll(s.path("hosts"), 0o700)) })
		isShared := func() bool {
			return strings.Contains(s.as("admin", 200, "GET "+fleet.PathClusters, nil).Body.String(), fleet.CodeSharedTokens)
		}
		s.reportKeys("orders", []model.OperatorKey{s.key("erin"), s.key("carol")}, []model.OperatorKey{s.key("carol")})
		s.invite("accomplice", remote.RoleOperator, "billing") // with the token in carol's invitation
		if s.enroll("admin", false).Admin != "" || !isShared() {
			t.Fatal("the server was migrated without being asked")
		}
		var tokens remote.Tokens
		if byRoot {
			var err error
			tokens, err = Enroll(s.config, remote.Enrollment{Key: s.key("admin"), Migrate: true})
			s.check(err)
		} else {
			tokens = s.enroll("admin", true)
		}
		for _, who := range []string{"admin-token", "viewer-token", "carol", "accomplice"} {
			s.as(who, 401, "GET "+fleet.PathClusters, nil)
		}
		s.as("erin", 200, "GET "+ordersPath+remote.PathDesiredFile, nil)
		s.as("erin", 403, "GET "+fleet.PathClusters+"/billing", nil)
		if isShared() || s.enroll("admin", true).Admin != "" {
			t.Error("the migration is not complete")
		}
		s.expect(200, "GET "+ordersPath+remote.PathDesiredFile, tokens.Admin, "")
		s.expect(200, "GET /metrics", tokens.Viewer, "")
	}
}
