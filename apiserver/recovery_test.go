package apiserver

import (
	"net/http/httptest"
	"testing"
	"time"

	"ferryman/agent/source"
	"ferryman/internal/remote"
	"ferryman/model"
)

// isRemoved sends a request as a node, and reports whether the node learns of its removal.
func (s *site) isRemoved(route [2]string, id model.NodeID, recovered time.Time) (removed bool) {
	s.t.Helper()
	server := httptest.NewServer(s.mux)
	defer server.Close()
	c, err := source.NewClient(source.Remote{URL: server.URL + "/clusters/orders", TokenFile: s.path("tokens/orders.token"),
		Member: &source.Member{ID: id, Recovered: func() time.Time { return recovered }, Removed: func() { removed = true }}})
	s.check(err)
	if err := c.Exchange(s.t.Context(), route[0], route[1], 0, nil, nil); (err != nil) != removed {
		s.t.Errorf("%s as %s: removed is %t, but the error is %v", route, id, removed, err)
	}
	return removed
}

func TestNodesThatARecoveryRemovedAreRejected(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	config := s.fleetConfig()
	config.Store = s.path("fleet.db")
	s.start(config)
	ask, never, at := [2]string{"HEAD", source.PathStatus}, time.Time{}, time.Now()

	// The majority gives up the partitioned node s, and adds c, of which s never learns.
	old := healthy()
	old.Time = at.Add(-time.Minute)
	old.State.Departed = []model.NodeID{"s"}
	old.State.Members["c"] = model.Member{ID: "c", Name: "n4"}
	s.report("orders", old)
	if s.isRemoved(ask, "s", never) {
		t.Error("a node is rejected without a recovery")
	}
	recovered := healthy()
	recovered.View.Term, recovered.State.Recovered = 1_000_000, &model.Recovery{At: at, Node: "s"}
	recovered.State.Departed = []model.NodeID{"a", "b"}
	recovered.State.Members = map[model.NodeID]model.Member{"s": {ID: "s", Name: "n3"}, "k": {ID: "k", Name: "n5"}}
	s.report("orders", recovered)

	// Neither a report with an earlier recovery nor a restart makes the server forget.
	old.View.Term, old.State.Recovered = 2_000_000, &model.Recovery{At: at.Add(-time.Hour)}
	s.report("orders", old)
	s.start(config)
	for _, tt := range []struct {
		name      string
		id        model.NodeID
		recovered time.Time
		want      bool
	}{
		{"a lost node", "a", never, true},
		{"a lost node that knows an earlier recovery", "b", at.Add(-time.Hour), true},
		{"a node that only the lost majority knew", "c", never, true},
		{"the survivor", "s", at, false},
		{"another survivor that has not caught up", "k", never, false},
		{"a new node", "new", never, false},
		{"the survivor of a recovery that has not been reported yet", "a", at.Add(time.Hour), false},
	} {
		if got := s.isRemoved(ask, tt.id, tt.recovered); got != tt.want {
			t.Errorf("%s: removed is %t", tt.name, got)
		}
	}
	for _, route := range [][2]string{{"GET", source.PathDesiredState}, {"POST", source.PathStatus}, {"POST", source.PathDesiredHosts},
		{"GET", source.PathCurrentHosts}, {"GET", remote.PathCalls}, {"POST", remote.PathCalls + "/ticket"}, {"POST", remote.PathLeaderless}} {
		if !s.isRemoved(route, "a", never) {
			t.Errorf("%s serves a removed node", route)
		}
	}

	s.start(s.fleetConfig()) // a restored server has no store
	if s.isRemoved(ask, "s", at) {
		t.Error("a restored server rejects the survivor")
	}
	s.report("orders", recovered)
	if !s.isRemoved(ask, "a", never) {
		t.Error("a restored server has not learned of the recovery from a report")
	}
}

func TestRecoveryBehindAPartitionDoesNotStopTheMajority(t *testing.T) {
	t.Parallel()
	at := time.Now().Add(-time.Minute)
	for since, want := range map[time.Time]bool{at.Add(-time.Hour): false, at.Add(time.Second): true} {
		s := newSite(t, "orders")
		s.start(s.fleetConfig())
		old, recovered := healthy(), healthy()
		old.View.Since = since
		s.report("orders", old)
		recovered.View.Term, recovered.State.Recovered = 1_000_000, &model.Recovery{At: at, Node: "s"}
		recovered.State.Members = map[model.NodeID]model.Member{"s": {ID: "s", Name: "n3"}}
		recovered.State.Departed = []model.NodeID{"a", "b"}
		s.report("orders", recovered)
		s.report("orders", recovered)
		if got := s.isRemoved([2]string{"HEAD", source.PathStatus}, "a", time.Time{}); got != want {
			t.Errorf("with a leader since %s after the recovery: removed is %t", since.Sub(at), got)
		}
	}
}

func TestLastReportNamesTheMembersWithoutALeader(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	s.start(s.fleetConfig())
	s.report("orders", healthy())
	s.expect(204, "POST /clusters/orders"+remote.PathLeaderless, "orders-secret", s.json(remote.Leaderless{Cluster: "c-1", Node: "n2"}))
	if got := s.do("GET /clusters/orders/status", "orders-secret", "").Header().Get(source.HeaderLeaderless); got != "n2" {
		t.Errorf("got %q", got)
	}
}
