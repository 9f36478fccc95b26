package notify

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"reflect"
	"sync"
	"testing"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/internal/nodestatus"
	"ferryman/agent/sentinel"
	"ferryman/model"
)

// Clients are directed only to a node that has been observed to accept writes.
func TestSentinelTopology(t *testing.T) {
	t.Parallel()
	member := func(id, host string) model.Member {
		return model.Member{ID: model.NodeID(id), Name: id, Services: []model.Service{{Slot: "db", Address: host + ":6379"}}}
	}
	lost := member("4", "n4")
	lost.Lost = true
	s := model.State{
		Cluster: "orders-1a2b",
		Members: map[model.NodeID]model.Member{"1": member("1", "n1"), "2": member("2", "n2"), "3": {ID: "3", Witness: true, Address: "n3:7440"}, "4": lost, "5": member("5", "n5")},
		Primary: model.Primary{Node: "2", Slot: "db", Epoch: 7, History: "abc", SyncReplicas: 1},
	}
	cfg := config.Database{SentinelListen: ":26379"}
	at := func(id, address string) sentinel.Instance { return sentinel.Instance{ID: id, Address: address} }
	want := sentinel.Topology{
		Name: "orders", Epoch: 7, Self: at("1", "n1:6379"), Primary: at("2", "n2:6379"), Sync: 1, Held: true,
		Replicas:  []sentinel.Instance{at("1", "n1:6379"), at("5", "n5:6379")},
		Sentinels: []sentinel.Instance{at("2", "n2:26379"), at("3", "n3:26379"), at("5", "n5:26379")},
	}
	if got, ok := topology(s, "1", cfg); !ok || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %t\nwant %+v", got, ok, want)
	}
	s.Major = &model.MajorUpgrade{Phase: model.MajorReversible, Committed: time.Now(), Reserve: "1"}
	if got, _ := topology(s, "1", cfg); got.Self.Tags != (sentinel.Tags{NoFailover: true, NoSync: true, NoLoadBalance: true}) {
		t.Errorf("the reserve of a major upgrade has the tags %+v", got.Self.Tags)
	}
	cfg.SentinelMaster, s.Failover = "mymaster", &model.Failover{}
	if got, _ := topology(s, "1", cfg); got.Name != "mymaster" || !got.Lost {
		t.Errorf("during a failover, with a configured master name: got %+v", got)
	}
	for what, p := range map[string]model.Primary{
		"there is no primary yet":                     {},
		"the primary was never seen to accept writes": {Node: "2", Slot: "db", Epoch: 8},
		"the primary's node is lost":                  {Node: "4", Slot: "db", Epoch: 7, History: "abc"},
	} {
		s.Primary = p
		if got, ok := topology(s, "1", cfg); ok {
			t.Errorf("%s: got %+v, want no topology", what, got)
		}
	}
}

// A replica that refuses connections is down. A node that never answered as a Sentinel is not
// listed as one.
func TestProberMarksUnreachableInstances(t *testing.T) {
	t.Parallel()
	up := map[string]bool{"n1:6379": true, "n1:26379": true, "n2:6379": true}
	r := &prober{dial: func(_ context.Context, address string) bool { return up[address] }, up: map[string]bool{}}
	empty := false
	r.observe = func(context.Context, string) nodestatus.Observation {
		return nodestatus.Observation{Initialised: !empty}
	}
	r.probeDatabase = func(context.Context, string) error { return model.ErrUnsupported }
	at := func(address string, away bool) sentinel.Instance {
		return sentinel.Instance{Address: address, Away: away}
	}
	all := sentinel.Topology{Replicas: []sentinel.Instance{at("n1:6379", false), at("n2:6379", false)}, Sentinels: []sentinel.Instance{at("n1:26379", false), at("n2:26379", false)}}
	expect := func(when string, want sentinel.Topology) {
		t.Helper()
		if got := r.annotate(all); !got.Same(want) {
			t.Errorf("%s: got %+v, want %+v", when, got, want)
		}
	}
	expect("before anything is known", sentinel.Topology{Replicas: all.Replicas})
	r.probe(t.Context(), all)
	expect("all are up", sentinel.Topology{Replicas: all.Replicas, Sentinels: all.Sentinels[:1]})
	empty = true
	r.probe(t.Context(), all)
	expect("the replicas have no data", sentinel.Topology{Replicas: []sentinel.Instance{at("n1:6379", true), at("n2:6379", true)}, Sentinels: all.Sentinels[:1]})
	empty = false
	clear(up)
	r.probe(t.Context(), all)
	expect("all are down", sentinel.Topology{Replicas: []sentinel.Instance{at("n1:6379", true), at("n2:6379", true)}, Sentinels: []sentinel.Instance{at("n1:26379", true)}})
	up["n1:6380"], all.TLSPort, all.TLSOnly = true, 6380, true
	r.probe(t.Context(), all)
	if got := r.annotate(all).Replicas; got[0].Away || !got[1].Away {
		t.Errorf("only the TLS port of n1 is open: got %+v", got)
	}
}

// Redis logs an error for each connection to a TLS port that lacks a handshake.
func TestReplicaGetsABareConnectionOnlyAsALastResort(t *testing.T) {
	t.Parallel()
	down, secure := errors.New("down"), &model.TLSStatus{Ends: time.Now()}
	running := nodestatus.Observation{Initialised: true, Running: true, TLS: secure}
	for name, tt := range map[string]struct {
		engine         error
		seen           nodestatus.Observation
		serves, dialed bool
	}{
		"the engine connects":      {nil, nodestatus.Observation{Err: down}, true, false},
		"the engine cannot":        {down, running, false, false},
		"a witness":                {model.ErrUnsupported, running, true, false},
		"a witness, without agent": {model.ErrUnsupported, nodestatus.Observation{Err: down}, true, true},
	} {
		dialed := false
		p := &prober{
			dial:          func(context.Context, string) bool { dialed = true; return true },
			probeDatabase: func(context.Context, string) error { return tt.engine },
			observe:       func(context.Context, string) nodestatus.Observation { return tt.seen },
		}
		if got := p.serves(t.Context(), sentinel.Instance{}, ""); got != tt.serves || dialed != tt.dialed {
			t.Errorf("%s: serves: %t, dialed: %t", name, got, dialed)
		}
	}
}

// A witness has no guard, so its agent tells Sentinel clients which node is the primary.
func TestWitnessServesSentinelClients(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	defer serving.Wait()
	defer cancel()
	var address string
	c := &witnessServer{listen: "127.0.0.1:0", server: sentinel.New(sentinel.Config{Clock: func() time.Duration { return 0 }, Log: slog.New(slog.DiscardHandler)}),
		serve: func(s *sentinel.Server, ln net.Listener) {
			address = ln.Addr().String()
			serving.Go(func() { s.Serve(ctx, ln) })
		}}
	for range 2 {
		if unbound, err := c.Tell(ctx, sentinel.Topology{Name: "orders", Primary: sentinel.Instance{Address: "n2:6379"}, Until: time.Hour}); unbound != "" || err != nil {
			t.Fatalf("tell: %q, %v", unbound, err)
		}
	}
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	const want = "*2\r\n$2\r\nn2\r\n$4\r\n6379\r\n"
	got := make([]byte, len(want))
	if _, err := io.WriteString(conn, "sentinel get-master-addr-by-name orders\r\n"); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(conn, got); err != nil || string(got) != want {
		t.Errorf("got %q, %v", got, err)
	}
}
