//go:build e2e

package dashboard

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/internal/remote"
	"ferryman/model"
	"ferryman/render"
)

// TestIncidents shows each incident in the reports of each engine, through TLS.
func TestIncidents(t *testing.T) {
	s, b := newServer(t, "postgresql", "redis", "ndb").withTLS(), newBrowser(t)
	s.start()
	b.signIn(s.url())
	for _, engine := range []struct {
		name   string
		writer model.NodeID
		other  model.NodeID
	}{
		{"postgresql", "db1", "db2"}, {"redis", "db1", "db2"},
		{"ndb", "sql1", "data4"},
	} {
		name, writer, other := engine.name, engine.writer, engine.other
		healthy := func() *sample {
			one := replicated(name, name, "17.5")
			if name == "ndb" {
				one = grouped(name)
				one.changeNode("data4", func(v *model.NodeView) { v.Reachable, v.Error = true, "" })
				one.instance("sql2").Writable = false // so that writes depend on one agent
			}
			one.State.Format, one.View.Hosts.Known = state.Format, true
			return one
		}
		show := func(one *sample, health string) {
			t.Helper()
			s.report(name, one.Report)
			b.await(fmt.Sprintf(`.cluster[data-cluster=%q][data-health=%q] .box`, name, health))
		}
		s.report(name, healthy().Report)
		b.show(name)

		t.Log(name, "has an agent restarted by a rollout")
		one := healthy().unreachable(writer, time.Second)
		one.State.Rollout.Ended, one.State.Rollout.Parts[model.PartAgents] = time.Time{}, model.PartProgress{Status: model.PartOpen}
		one.State.Rollout.Updates = map[model.NodeID]model.NodeUpdate{writer: {Part: model.PartAgents}}
		show(one, "busy")
		show(one.unreachable(writer, time.Minute), "critical")

		t.Log(name, "has an agent stopped")
		one = healthy().unreachable(other, time.Second)
		m := one.State.Members[other]
		m.Want, m.Maintenance = model.WantMaintenance, &model.Maintenance{Owner: "kim", Until: one.Time.Add(time.Hour)}
		one.State.Members[other] = m
		s.report(name, one.Report)
		b.await("#problems", string(other)+": in maintenance until", "start its agent")
		assertLacks(t, b.texts("main")[0], "dial tcp", "no route")

		t.Log(name, "loses a host, and then the api-server stops")
		show(healthy().unreachable(other, time.Second), "warning")
		b.await("#problems", string(other)+": unreachable: no route to host", "check its host")
		assertLacks(t, b.texts("main")[0], "dial tcp")
		banners := b.watch(".banner")
		s.stop()
		b.await(".banner", "The api-server is not responding")
		b.await("#problems.stale li.stale", "last reported: "+string(other)+": unreachable")
		b.assertNothingHealthy()
		b.resize(360, 800)
		b.awaitTrue(`$(".top").scrollWidth <= 360 && $("#sign-out").getBoundingClientRect().right <= 348`)
		b.awaitTrue(`$("#writes").getBoundingClientRect().bottom <= $("#problems").getBoundingClientRect().top`)
		b.screenshot(name+"-disconnected-phone", 0)
		b.resize(1440, 900)

		t.Log(name, "is stale until it contacts the restarted server")
		s.start()
		b.await("#connection", "Live")
		b.await(`.cluster[data-health="stale"] #problems`, "stopped reporting")
		b.assertNothingHealthy()
		assertLacks(t, banners(), "fetch", "signal")

		t.Log(name, "had outages while the server was away")
		one = healthy()
		outage := func(began, length time.Duration) model.Outage {
			return model.Outage{From: one.ago(began), To: one.ago(began - length), Status: model.WritesUnavailable}
		}
		one.State.Outages = []model.Outage{outage(20*time.Minute, 103*time.Second), outage(time.Minute, 250*time.Millisecond)}
		if name != "ndb" {
			one.event(62*time.Second, "switchover", model.EventSwitchoverStarted, writer, "started")
			one.event(59*time.Second, "switchover", model.EventSwitchoverCompleted, writer, "completed")
		}
		show(one, "ok")
		b.await("#downtime", "1m43s in 2 outages")
		if name != "ndb" {
			b.await("#timeline", "took 3.0s, write downtime 250ms")
		}

		t.Log(name, "loses its quorum")
		in := one.instance(writer)
		in.Writable, in.Fenced = false, true
		local := render.LocalView{Status: one.View.Nodes[writer].Status, State: one.State}
		s.post(name, remote.PathLeaderless, remote.Leaderless{Cluster: one.State.Cluster, Node: string(writer), Databases: local.Brief()})
		b.await("#problems", string(writer)+" has had no Raft leader", "(fenced)", "ferryman recover")
		b.await(`.cluster[data-health="critical"] .outdated #writes`, "Unknown")
		assertLacks(t, strings.Join(b.texts("#problems"), ""), "backups")
	}

	t.Log("a problem in the list opens its cluster, and signing out needs the server")
	b.click(".brand")
	b.click(`tr[data-cluster="redis"] th p`)
	b.await(`.cluster[data-cluster="redis"]`)
	s.stop()
	b.click("#sign-out")
	b.await(".banner", "You are still signed in")
}
