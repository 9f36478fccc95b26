package guard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/sentinel"
	"ferryman/dbhooks"
	"ferryman/model"
)

// codes are the responses of Patroni 4.1.4 in the same situations. Two differ on purpose: Patroni
// returns 200 for an invalid size and 503 for an unknown path.
const codes = `
                                      primary lost replica sync quorum behind alone starting stopped
/                                     200     503  503     503  503    503    503   503      503
/primary                              200     503  503     503  503    503    503   503      503
/read-write                           200     503  503     503  503    503    503   503      503
/master                               200     503  503     503  503    503    503   503      503
/leader                               200     503  503     503  503    503    503   503      503
/standby-leader                       503     503  503     503  503    503    503   503      503
/standby_leader                       503     503  503     503  503    503    503   503      503
/replica                              503     503  200     200  200    200    200   503      503
/replica?lag=1MB                      503     503  200     200  200    503    200   503      503
/replica?lag=3MB                      503     503  200     200  200    200    200   503      503
/replica?lag=1048576                  503     503  200     200  200    503    200   503      503
/replica?lag=much                     400     400  400     400  400    400    400   400      400
/replica?replication_state=streaming  503     503  200     200  200    200    503   503      503
/replica?tag_dc=a                     503     503  503     503  503    503    503   503      503
/primary?tag_dc=a                     200     503  503     503  503    503    503   503      503
/read-only                            200     503  200     200  200    200    200   503      503
/read-only?lag=1MB                    200     503  200     200  200    503    200   503      503
/read-only?tag_dc=a                   503     503  503     503  503    503    503   503      503
/synchronous                          503     503  503     200  503    503    503   503      503
/sync                                 503     503  503     200  503    503    503   503      503
/read-only-sync                       200     503  503     200  503    503    503   503      503
/read-only-synchronous                200     503  503     200  503    503    503   503      503
/quorum                               503     503  503     503  200    503    503   503      503
/read-only-quorum                     200     503  503     503  200    503    503   503      503
/asynchronous                         503     503  200     503  503    200    200   503      503
/async                                503     503  200     503  503    200    200   503      503
/async?lag=1MB                        503     503  200     503  503    503    200   503      503
/health                               200     200  200     200  200    200    200   503      503
/readiness                            200     503  200     200  200    503    503   503      503
/readiness?lag=3MB                    200     503  200     200  200    200    503   503      503
/readiness?mode=write                 200     503  200     200  200    503    503   503      503
/patroni                              200     200  200     200  200    200    200   200      200
/nowhere                              404     404  404     404  404    404    404   404      404
`

const position = 10 << 20

var (
	primary = model.Instance{Running: true, Initialised: true, Role: model.RolePrimary, Writable: true, Healthy: true, Version: "15.18", Position: position, Epoch: 3,
		Detail: &model.Detail{System: "7268616322854375442", Release: 150018, Timeline: 5, Started: time.Date(2026, 8, 28, 19, 39, 26, 352526000, time.UTC),
			Restart: []model.Pending{{Name: "max_connections", Old: "100", New: "101"}},
			Streams: []model.Stream{{Name: "n2:5432", User: "ferryman", Host: "10.0.0.2", State: "streaming", Sync: "quorum", Priority: 1}}}}
	replica = model.Instance{Running: true, Initialised: true, Role: model.RoleReplica, Streaming: true, Healthy: true, Version: "15.18", Position: position, Epoch: 3,
		Detail: &model.Detail{System: "7268616322854375442", Release: 150018, Timeline: 5, Received: position, Replayed: position}}
)

// answering returns the guard of a PostgreSQL server in state in, whose agent published t.
func answering(ctx context.Context, in *model.Instance, l lease, t sentinel.Topology) *patroni {
	h := healthOf(ctx, l, func(context.Context) (model.Instance, error) { return *in, nil })
	h.topology = func() sentinel.Topology { return t }
	return &patroni{
		health: h,
		node:   "n1", version: "0.2.0", port: "8008", asked: newGlance[model.Report](), heard: func() int64 { return 1724873966 },
		told: func() (sentinel.Topology, bool) { return t, t.Name != "" },
		cluster: func(context.Context) (model.Report, error) {
			return model.Report{}, errors.New("no agent runs here")
		},
	}
}

func (p *patroni) get(method, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	p.handler().ServeHTTP(w, httptest.NewRequest(method, path, nil))
	return w
}

func TestPatroniStatusCodes(t *testing.T) {
	t.Parallel()
	held, none := lease{held: true, enforced: true}, lease{enforced: true}
	told := func(sync int) sentinel.Topology {
		return sentinel.Topology{Name: "orders", Sync: sync, Replicas: make([]sentinel.Instance, 2)}
	}
	behind, alone := replica, replica
	behind.Lag, alone.Streaming = 2<<20, false
	situations := map[string]*patroni{
		"primary": answering(t.Context(), &primary, held, told(0)), "lost": answering(t.Context(), &primary, none, told(0)),
		"replica": answering(t.Context(), &replica, none, told(0)), "sync": answering(t.Context(), &replica, none, told(2)), "quorum": answering(t.Context(), &replica, none, told(1)),
		"behind": answering(t.Context(), &behind, none, told(0)), "alone": answering(t.Context(), &alone, none, told(0)),
		"starting": answering(t.Context(), &model.Instance{Running: true, Version: "15.18"}, none, told(0)), "stopped": answering(t.Context(), &model.Instance{}, none, told(0)),
	}
	situations["alone"].near.Store(&lastLag{0, time.Now().Add(time.Hour)}) // it streamed a moment ago
	lines := strings.Split(strings.TrimSpace(codes), "\n")
	names := strings.Fields(lines[0])
	for _, line := range lines[1:] {
		words := strings.Fields(line)
		for i, want := range words[1:] {
			for _, method := range []string{"GET", "HEAD", "OPTIONS"} {
				w := situations[names[i]].get(method, words[0])
				if got := fmt.Sprint(w.Code); got != want {
					t.Errorf("%s %s, %s: got %s %s, want %s", method, words[0], names[i], got, w.Body, want)
				}
			}
		}
	}
}

// Requests that would change something are refused, naming the equivalent Ferryman command.
func TestPatroniAPIIsReadOnly(t *testing.T) {
	t.Parallel()
	p := answering(t.Context(), &primary, lease{held: true}, sentinel.Topology{})
	for _, tt := range []struct {
		method, path string
		code         int
		says         string
	}{
		{"POST", "/switchover", 501, "ferryman switchover"}, {"DELETE", "/switchover", 501, "ferryman switchover"}, {"POST", "/failover", 501, "ferryman failover"},
		{"POST", "/restart", 501, "ferryman restart"}, {"PATCH", "/config", 501, "desired state"}, {"GET", "/config", 501, "desired state"},
		{"POST", "/primary", 405, "only GET"}, {"PUT", "/cluster", 405, "only GET"}, {"POST", "/metrics", 405, "only GET"},
	} {
		if w := p.get(tt.method, tt.path); w.Code != tt.code || !strings.Contains(w.Body.String(), tt.says) {
			t.Errorf("%s %s: got %d %s, want %d with %q", tt.method, tt.path, w.Code, w.Body, tt.code, tt.says)
		}
	}
}

// Without the agent the cluster is unknown, but the local host is still described.
func TestPatroniAPIWithoutAgent(t *testing.T) {
	t.Parallel()
	p := answering(t.Context(), &replica, lease{}, sentinel.Topology{})
	for path, want := range map[string]string{
		"/cluster": "503 no agent runs here", "/liveness": "503 no agent runs here", "/synchronous": "503 has not reported it recently", "/async": "503 has not reported it recently",
		"/replica": "200 ", "/patroni": `200 "cluster_unlocked":true`,
	} {
		code, says, _ := strings.Cut(want, " ")
		if w := p.get("GET", path); fmt.Sprint(w.Code) != code || !strings.Contains(w.Body.String(), says) {
			t.Errorf("%s: got %d %s, want %s", path, w.Code, w.Body, want)
		}
	}
}

// A replica that lost its primary keeps its last known lag for a while.
func TestPatroniReplicaCheckPassesDuringFailover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		in := replica
		p := answering(t.Context(), &in, lease{}, sentinel.Topology{})
		ask := func(after time.Duration, want int) {
			t.Helper()
			time.Sleep(after)
			if w := p.get("GET", "/replica?lag=1MB"); w.Code != want {
				t.Errorf("%v later: got %d %s, want %d", after, w.Code, w.Body, want)
			}
		}
		ask(0, 200)
		in.Streaming = false
		ask(5*time.Second, 200)
		ask(6*time.Second, 503)
		in.Streaming = true
		ask(time.Second, 200)
	})
}

// fields reads a JSON object.
func fields(t *testing.T, w *httptest.ResponseRecorder) map[string]any {
	t.Helper()
	var all map[string]any
	if err := json.Unmarshal(w.Body.Bytes(), &all); err != nil || w.Code != 200 {
		t.Fatalf("got %d %s, %v", w.Code, w.Body, err)
	}
	return all
}

// expect compares the fields listed in want. Keys are paths into objects and lists.
func expect(t *testing.T, got any, want map[string]any) {
	t.Helper()
	for path, value := range want {
		at := got
		for key := range strings.SplitSeq(path, ".") {
			switch in := at.(type) {
			case map[string]any:
				at = in[key]
			case []any:
				at = in[key[0]-'0']
			}
		}
		if at != value {
			t.Errorf("%s: got %v, want %v", path, at, value)
		}
	}
}

// Fields have the names and formats that monitoring expects from Patroni.
func TestPatroniFields(t *testing.T) {
	t.Parallel()
	told := sentinel.Topology{Name: "orders", Sync: 1, Replicas: make([]sentinel.Instance, 2), Held: true}
	p := answering(t.Context(), &primary, lease{held: true}, told)
	expect(t, fields(t, p.get("GET", "/patroni")), map[string]any{
		"state": "running", "role": "primary", "server_version": 150018.0, "timeline": 5.0, "postmaster_start_time": "2026-08-28 19:39:26.352526+00:00",
		"database_system_identifier": "7268616322854375442", "xlog.location": float64(position), "pause": true, "cluster_unlocked": nil, "dcs_last_seen": 1724873966.0,
		"pending_restart": true, "pending_restart_reason.max_connections.old_value": "100", "pending_restart_reason.max_connections.new_value": "101",
		"replication.0.application_name": "n2:5432", "replication.0.client_addr": "10.0.0.2", "replication.0.sync_state": "quorum", "replication.0.usename": "ferryman",
		"patroni.scope": "orders", "patroni.name": "n1", "patroni.version": likeness, "ferryman.version": "0.2.0", "lease": "held", "writable": true,
	})
	p = answering(t.Context(), &replica, lease{}, told)
	expect(t, fields(t, p.get("GET", "/replica")), map[string]any{
		"role": "replica", "replication_state": "streaming", "quorum_standby": true, "sync_standby": nil, "xlog.received_location": float64(position),
		"xlog.replayed_location": float64(position), "xlog.paused": false, "pending_restart": nil, "xlog.location": nil,
	})
	p = answering(t.Context(), &model.Instance{}, lease{}, told)
	expect(t, fields(t, p.get("GET", "/patroni")), map[string]any{"state": "stopped", "role": "uninitialized", "xlog": nil})
}

// The leader's view is served in Patroni's format.
func TestPatroniCluster(t *testing.T) {
	t.Parallel()
	member := func(name string) model.Member {
		return model.Member{ID: model.NodeID(name), Name: name, Services: []model.Service{{Slot: "db", Address: name + ":5432"}}}
	}
	view := func(in model.Instance, reachable bool) model.NodeView {
		return model.NodeView{Reachable: reachable, Status: model.NodeStatus{Services: []model.ServiceStatus{{Slot: "db", Instance: in}}}}
	}
	behind, detail := replica, *replica.Detail
	detail.Replayed -= 16
	behind.Detail, behind.Lag = &detail, 48
	lost := member("n0")
	lost.Lost = true
	rep := model.Report{
		State: model.State{Cluster: "orders-1a2b", Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 3, SyncReplicas: 1},
			Members: map[model.NodeID]model.Member{"n0": lost, "n1": member("n1"), "n2": member("n2"), "n3": member("n3"), "w": {ID: "w", Name: "w", Witness: true}}},
		View: model.View{Nodes: map[model.NodeID]model.NodeView{"n1": view(primary, true), "n2": view(behind, true), "n3": view(replica, false)}},
	}
	p := answering(t.Context(), &primary, lease{}, sentinel.Topology{})
	p.cluster = func(context.Context) (model.Report, error) { return rep, nil }
	got := fields(t, p.get("GET", "/cluster"))
	if n := len(got["members"].([]any)); n != 3 {
		t.Fatalf("got %d members, want n1, n2 and n3: %v", n, got)
	}
	expect(t, got, map[string]any{
		"scope": "orders", "pause": true, // failover is manual by default
		"members.0.name": "n1", "members.0.role": "leader", "members.0.state": "running", "members.0.host": "n1", "members.0.port": 5432.0, "members.0.timeline": 5.0,
		"members.0.api_url": "http://n1:8008/patroni", "members.0.lag": nil, "members.0.pending_restart": true,
		"members.1.name": "n2", "members.1.role": "quorum_standby", "members.1.state": "streaming", "members.1.lag": 32.0, "members.1.lsn": "0/A00000",
		"members.1.receive_lag": 32.0, "members.1.replay_lag": 48.0, "members.1.replay_lsn": "0/9FFFF0",
		"members.2.name": "n3", "members.2.role": "replica", "members.2.state": "unknown", "members.2.lag": "unknown", "members.2.timeline": 5.0,
	})
	if w := p.get("GET", "/liveness"); w.Code != 200 {
		t.Errorf("/liveness of an agent that answers: got %d %s", w.Code, w.Body)
	}
}

// remembers is an engine that reports its timeline history.
type remembers struct{ dbhooks.Engine }

func (remembers) Timelines(context.Context) ([]model.Branch, error) {
	return []model.Branch{{Timeline: 1, End: 25623960, Reason: "no recovery target specified"},
		{Timeline: 2, End: 25624344, Reason: "no recovery target specified", At: time.Date(2026, 9, 24, 9, 22, 33, 0, time.UTC)}}, nil
}

func TestPatroniHistory(t *testing.T) {
	t.Parallel()
	p := answering(t.Context(), &primary, lease{}, sentinel.Topology{})
	if w := p.get("GET", "/history"); strings.TrimSpace(w.Body.String()) != "[]" {
		t.Errorf("of an engine that knows none: got %s", w.Body)
	}
	p.looker = remembers{}
	const want = `[[1,25623960,"no recovery target specified"],[2,25624344,"no recovery target specified","2026-09-24T09:22:33Z"]]`
	if w := p.get("GET", "/history"); strings.TrimSpace(w.Body.String()) != want {
		t.Errorf("got %s, want %s", w.Body, want)
	}
}

func TestPatroniMetrics(t *testing.T) {
	t.Parallel()
	p := answering(t.Context(), &replica, lease{}, sentinel.Topology{Name: "orders", Sync: 2, Replicas: make([]sentinel.Instance, 2)})
	lines := strings.Split(p.get("GET", "/metrics").Body.String(), "\n")
	for _, want := range []string{
		`patroni_version{scope="orders",name="n1"} 40104`, `patroni_postgres_running{scope="orders",name="n1"} 1`, `patroni_primary{scope="orders",name="n1"} 0`,
		`patroni_replica{scope="orders",name="n1"} 1`, `patroni_sync_standby{scope="orders",name="n1"} 1`, `patroni_xlog_replayed_location{scope="orders",name="n1"} 10485760`,
		`patroni_postgres_timeline{scope="orders",name="n1"} 5`, `patroni_postgres_server_version{scope="orders",name="n1"} 150018`,
	} {
		if !slices.Contains(lines, want) {
			t.Errorf("no line %s in\n%s", want, strings.Join(lines, "\n"))
		}
	}
}
