package notify

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/model"
)

// cluster has the nodes n1 to n3 at 192.0.2.1 to 192.0.2.3, a witness, and the names p.test and
// m.test. n1 is the primary.
type cluster struct {
	model.State
	view model.View
}

func newCluster(engine, tier string) *cluster {
	c := &cluster{view: model.View{Nodes: map[model.NodeID]model.NodeView{}},
		Accepted: &model.Accepted{At: time.Now(), Document: model.Document{DNS: model.DNSPolicy{Primary: "p.test", Members: "m.test"}}},
		Members:  map[model.NodeID]model.Member{"w": {ID: "w", Name: "w", Witness: true}},
		Primary:  model.Primary{Node: "n1", Slot: "db", Epoch: 1}}
	for i := 1; i <= 3; i++ {
		id := model.NodeID(fmt.Sprint("n", i))
		svc := model.Service{Slot: "db", Engine: engine, Tier: tier, Address: fmt.Sprintf("192.0.2.%d:5432", i)}
		c.Members[id] = model.Member{ID: id, Name: string(id), Services: []model.Service{svc}}
		c.view.Nodes[id] = model.NodeView{Reachable: true, Status: model.NodeStatus{Services: []model.ServiceStatus{{
			Service: svc, Traits: model.Traits{FenceStops: engine == "postgresql"},
			Instance: model.Instance{Healthy: true, TLS: &model.TLSStatus{Names: "P.test m.test"}},
		}}}}
	}
	if engine == "ndb" {
		c.Primary, c.Accepted.Document.DNS.Primary = model.Primary{}, ""
	}
	return c
}

func (c *cluster) service(id model.NodeID) *model.ServiceStatus {
	return &c.view.Nodes[id].Status.Services[0]
}

func (c *cluster) uncertify(id model.NodeID) {
	c.Accepted.Document.Database.TLS.Managed = true
	c.service(id).Instance.TLS.Names = string(id)
}

func (c *cluster) silence(id model.NodeID, d time.Duration) {
	n := c.view.Nodes[id]
	n.Reachable, n.Contact = false, time.Now().Add(-d)
	c.view.Nodes[id] = n
}

func (c *cluster) fence() {
	c.Switchover = &model.Switchover{From: "n1", To: "n2", Slot: "db", FirstStep: 5, Began: time.Now()}
	c.Steps = []model.Step{{ID: 6, Op: model.OpFence, Node: "n1"}}
}

// brief shortens records to "p.test=1 m.test=1,2".
func brief(records []DNSRecord) string {
	var all []string
	for _, r := range records {
		all = append(all, r.Name+"="+strings.NewReplacer("192.0.2.", "", " ", ",", "[", "", "]", "").Replace(fmt.Sprint(r.Addresses)))
	}
	return strings.Join(all, " ")
}

func TestRecords(t *testing.T) {
	t.Parallel()
	const atRest, moved, untouched = "p.test=1 m.test=1,2,3", "p.test=2 m.test=1,2,3", "no update"
	for _, tt := range []struct {
		name, engine string
		arrange      func(*cluster)
		want         string
	}{
		{"at rest", "postgresql", func(*cluster) {}, atRest},
		{"an agent is away", "postgresql", func(c *cluster) { c.silence("n1", time.Hour) }, atRest},
		{"a lost node", "postgresql", func(c *cluster) {
			m := c.Members["n3"]
			m.Lost = true
			c.Members["n3"] = m
		}, "p.test=1 m.test=1,2"},
		{"a switchover is being prepared", "postgresql", func(c *cluster) { c.fence(); c.Steps[0].ID = 4 }, atRest},
		{"the fence disconnects clients", "postgresql", (*cluster).fence, moved},
		{"the fence keeps clients", "redis", (*cluster).fence, atRest},
		{"the switchover is aborted", "postgresql", func(c *cluster) { c.fence(); c.Switchover.Back = "why" }, atRest},
		{"the epoch is committed", "redis", func(c *cluster) { c.Primary.Node = "n2" }, moved},
		{"a replica lacks the certificate", "postgresql", func(c *cluster) { c.uncertify("n3") }, "p.test=1 m.test=1,2"},
		{"the primary lacks the certificate", "postgresql", func(c *cluster) { c.uncertify("n1") }, ""},
		{"a new server has no certificate", "postgresql", func(c *cluster) {
			c.uncertify("n3")
			c.service("n3").Instance.TLS = nil
		}, "p.test=1 m.test=1,2"},
		{"a stopped server had a certificate", "postgresql", func(c *cluster) {
			c.uncertify("n3")
			c.service("n3").Instance.TLS = nil
			c.DatabaseCA = &model.DatabaseCA{Nodes: map[model.NodeID]model.CertifiedNode{"n3": {Issuer: "a"}}}
		}, atRest},
		{"a failover to a node without the certificate", "postgresql", func(c *cluster) {
			c.uncertify("n2")
			c.Primary = model.Primary{Node: "n2", Epoch: 2, Since: c.Accepted.At.Add(time.Second)}
		}, moved},
		{"a host name that means only the leader itself", "postgresql", func(c *cluster) {
			c.Members["n3"].Services[0].Address = "localhost:5432"
		}, "p.test=1 m.test=1,2"},
		{"a standby cluster", "postgresql", func(c *cluster) { c.Standby = &model.StandbyState{} }, "m.test=1,2,3"},
		{"a replaced cluster", "postgresql", func(c *cluster) { c.ReplacedBy = "other" }, untouched},
		{"a pause", "postgresql", func(c *cluster) { c.Unmanaged = &model.Hold{} }, untouched},
		{"SQL nodes", "ndb", func(c *cluster) { c.silence("n1", time.Second) }, "m.test=1,2,3"},
		{"a data node and a spare", "ndb", func(c *cluster) {
			c.Members["n1"].Services[0].Tier, c.service("n2").Spare = "data", true
		}, "m.test=3"},
		{"a drained and a lost SQL node", "ndb", func(c *cluster) {
			c.service("n1").Instance.Drained = true
			c.silence("n2", time.Minute)
		}, "m.test=3"},
		{"no SQL node serves", "ndb", func(c *cluster) {
			for id := range c.view.Nodes {
				c.service(id).Instance.Healthy = false
			}
		}, ""},
	} {
		c, got := newCluster(tt.engine, "sql"), untouched
		tt.arrange(c)
		if p := describe(c.State, c.view, time.Now()); p != nil {
			got = brief(p.draft(resolveAll(t.Context(), p.nodes), nil).Records)
		}
		if got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

// leader is a running Publisher with a name server that can fail.
type leader struct {
	*cluster
	DNSPublisher

	lock    sync.Mutex
	zone    string
	send    func(context.Context) error
	deposed error
}

func (l *leader) change(f func()) {
	l.lock.Lock()
	f()
	l.lock.Unlock()
	l.Observe(l.State, l.cluster.view, time.Now())
	synctest.Wait()
}

func (l *leader) expect(t *testing.T, after time.Duration, zone, failure string) {
	t.Helper()
	time.Sleep(after) // in virtual time
	synctest.Wait()
	l.lock.Lock()
	defer l.lock.Unlock()
	if got := l.View().Error; l.zone != zone || got != failure {
		t.Fatalf("got %q with the error %q, want %q with %q", l.zone, got, zone, failure)
	}
}

func TestPublisher(t *testing.T) {
	t.Parallel()
	const first, second = "p.test=1 m.test=1,2,3", "p.test=2 m.test=1,2,3"
	for name, scenario := range map[string]func(*testing.T, *leader){
		"a failure is reported and retried": func(t *testing.T, l *leader) {
			l.change(func() { l.Primary.Node, l.send = "n2", func(context.Context) error { return errors.New("down") } })
			l.expect(t, time.Hour, first, "down")
			l.change(func() { l.send = nil })
			l.expect(t, slowestRetry, second, "")
		},
		"a late write is repaired": func(t *testing.T, l *leader) {
			l.change(func() { l.zone = "stale" })
			l.expect(t, slowestRepeat, first, "")
		},
		"the return of a deposed leader is a reason to repeat": func(t *testing.T, l *leader) {
			l.change(func() { l.silence("n3", 0) })
			l.expect(t, time.Hour, first, "")
			l.change(func() { l.cluster = newCluster("postgresql", "") })
			l.change(func() { l.zone = "stale" })
			l.expect(t, firstRepeat, first, "")
		},
		"a deposed leader does not write": func(t *testing.T, l *leader) {
			l.change(func() { l.zone, l.deposed = "newer", errors.New("not the leader") })
			l.expect(t, time.Hour, "newer", "")
		},
		"a hung update does not delay a new primary": func(t *testing.T, l *leader) {
			l.change(func() { l.send = func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() } })
			l.expect(t, slowestRepeat, first, "")
			l.change(func() { l.Primary.Node, l.send = "n2", nil })
			l.expect(t, 0, second, "")
		},
		"a switchover tests the name server": func(t *testing.T, l *leader) {
			l.change(func() { l.Switchover = &model.Switchover{Began: time.Now()} })
			if v := l.View(); !v.Switchover.Equal(l.Switchover.Began) || time.Since(v.Members["n2"]) < time.Hour {
				t.Errorf("got %+v", v)
			}
		},
		"a listed node stays while its certificate is replaced": func(t *testing.T, l *leader) {
			l.change(func() { l.uncertify("n3") })
			l.expect(t, time.Minute, first, "")
		},
		"an untrusted desired state is not published": func(t *testing.T, l *leader) {
			l.change(func() { l.zone, l.Trusts = "", func(model.State) bool { return false } })
			l.expect(t, time.Minute, "", "its agent cannot verify the signatures of the desired state")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &leader{cluster: newCluster("postgresql", "")}
				l.Trusts, l.Changed, l.Log = func(model.State) bool { return true }, func() {}, slog.New(slog.DiscardHandler)
				l.Send = func(ctx context.Context, u DNSUpdate) error {
					l.lock.Lock()
					send := l.send
					if send == nil {
						l.zone, send = brief(u.Records), func(context.Context) error { return nil }
					}
					l.lock.Unlock()
					return send(ctx)
				}
				go l.Run(t.Context(), func(context.Context) error { // the bubble waits for it
					l.lock.Lock()
					defer l.lock.Unlock()
					return l.deposed
				})
				l.change(func() {})
				l.expect(t, 0, first, "")
				l.expect(t, time.Hour, first, "")
				scenario(t, l)
			})
		})
	}
}
