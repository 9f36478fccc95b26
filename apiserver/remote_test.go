package apiserver

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
	"ferryman/model"
)

const ordersPath = fleet.PathClusters + "/orders"

func newAdministeredSite(t *testing.T) *site {
	s := newSite(t, "orders")
	s.write("admin-token", "admin")
	config := s.fleetConfig()
	config.AdminTokenFile = s.path("admin-token")
	s.start(config)
	return s
}

func (s *site) json(v any) string {
	raw, err := json.Marshal(v)
	s.check(err)
	return string(raw)
}

func TestAdministratorReplacesTheDesiredState(t *testing.T) {
	t.Parallel()
	s := newAdministeredSite(t)
	first, second := s.served("orders"), "generation: 2\nnodes: 5 # more\n"
	put := func(status int, token, old, text string) {
		t.Helper()
		s.expect(status, "PUT "+ordersPath+remote.PathDesiredFile, token, s.json(remote.Replacement{Old: []byte(old), New: []byte(text)}))
	}
	put(401, viewerToken, first, second)
	put(401, "orders-secret", first, second)
	put(400, "admin", first, "nodes: many\n")
	put(400, "admin", first, second+"cluster: other\n")
	put(204, "admin", first, second)
	put(204, "admin", first, second)
	put(409, "admin", first, "generation: 2\nnodes: 7\n")
	s.write(".git", "gitdir: elsewhere\n")
	put(423, "admin", second, first)
	s.check(os.Remove(s.path(".git")))
	for _, shared := range []string{viewerToken, "orders-secret"} {
		s.write("admin-token", shared)
		put(403, shared, second, first)
	}
	if s.rescan(); s.served("orders") != second {
		t.Errorf("the server serves %q, want %q", s.served("orders"), second)
	}
}

func TestUnfetchedCallIsWithdrawn(t *testing.T) {
	t.Parallel()
	s := newAdministeredSite(t)
	synctest.Test(t, func(*testing.T) {
		s.closing = make(chan struct{}) // one from outside the bubble would stop its clock
		s.expect(503, "POST "+ordersPath+remote.PathCalls+"?node=n1", "admin", "{}")
		s.expect(204, "GET /clusters/orders"+remote.PathCalls+"?node=n1", "orders-secret", "")
	})
}

func TestLeaderlessAgentsEndTheLastReport(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name      string
		report    remote.Leaderless
		reachable bool
		writes    model.WriteStatus
		codes     string
	}{
		{"no leader has reported since", remote.Leaderless{Cluster: "c-1", Node: "n2"}, true, model.WritesUnknown, "stale no-leader"},
		{"a leader has reported since", remote.Leaderless{Cluster: "c-1", Node: "n2", Seconds: 60}, true, model.WritesAvailable, "no-leader"},
		{"the leader misses the node", remote.Leaderless{Cluster: "c-1", Node: "n2"}, false, model.WritesAvailable, "no-leader"},
		{"not a member", remote.Leaderless{Cluster: "c-1", Node: "n9"}, true, model.WritesAvailable, ""},
		{"another cluster", remote.Leaderless{Cluster: "c-2", Node: "n2"}, true, model.WritesAvailable, ""},
	} {
		s, r := newAdministeredSite(t), healthy()
		n2 := r.View.Nodes["b"]
		n2.Reachable = tt.reachable
		r.View.Nodes["b"] = n2
		s.report("orders", r)
		s.expect(204, "POST /clusters/orders"+remote.PathLeaderless, "orders-secret", s.json(tt.report))
		c := s.registry.get("orders")
		got, codes := c.summary(c.last.Load(), time.Now()), []string{}
		for _, p := range got.Problems {
			if p.Code == "no-leader" || p.Code == fleet.CodeStale {
				codes = append(codes, p.Code)
			}
			if p.Command != "" && !strings.HasSuffix(p.Command, " --cluster orders") {
				t.Errorf("%s: %q does not name the cluster", tt.name, p.Command)
			}
		}
		if lost := tt.writes == model.WritesUnknown; (got.Health == fleet.HealthCritical) != lost || got.IsStale() != lost {
			t.Errorf("%s: the health is %s, and stale is %t", tt.name, got.Health, got.IsStale())
		}
		if got.Writes.Status != tt.writes || strings.Join(codes, " ") != tt.codes {
			t.Errorf("%s: writes are %s with %q, want %s with %q", tt.name, got.Writes.Status, codes, tt.writes, tt.codes)
		}
	}
}
