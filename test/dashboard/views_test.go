//go:build e2e

package dashboard

import (
	"fmt"
	"testing"
	"time"
)

// TestViews checks the content of each kind of page, and that it fits a desktop and a phone. It
// also makes the pictures for scripts/dashboard.
func TestViews(t *testing.T) {
	s, b := sampleFleet(t, 40), newBrowser(t)
	b.signIn(s.url())
	check := func(name string) {
		t.Helper()
		for _, screen := range []struct {
			suffix string
			width  int
		}{{"-phone", 360}, {"", 1440}} {
			b.resize(screen.width, 900)
			b.settle()
			if got := eval[int](b, "document.documentElement.scrollWidth"); got > screen.width {
				t.Errorf("%s is %d pixels wide on a screen of %d", name, got, screen.width)
			}
			b.screenshot(name+screen.suffix, 0)
		}
	}
	b.await(".heading", "40 clusters")
	check("fleet")

	b.show("orders")
	b.await(".box.primary", "db1", "LSN 2A/7F3C91D8")
	b.await(`.box[data-node="db2"][data-link="sync"]`, "17.6")
	b.await(`.box[data-node="db3"]`, "updating", "Raft leader")
	b.await(".zone", zones...)
	b.awaitTrue(`$$(".edges g").length === 2`)
	b.await(".track", "db2 updated in 6.4s db3 updating db1 pending")
	b.await(".activity", "start db3/db 17.6", "maxUnavailable is 1")
	b.await("#timeline", "Failover from db2 to db1", "took 5.8s, write downtime 5.8s", "Writes unavailable", "Promoted +5.8s")
	b.await("#lag", "peak 1.", "db2", "db3")
	b.await("#downtime", "5.8s in 1 outage")
	b.await("#backups", "Restorable to any time from "+time.Now().UTC().Add(-13*day-3*time.Hour).Format("2006"))
	check("rollout")
	b.resize(1280, 900)
	b.screenshot("readme", eval[int](b, `Math.round($("#plots").getBoundingClientRect().bottom) + 15`))
	b.click("#plots .segments button")
	b.await("#downtime", "none recorded")
	b.click("#plots .segments button:nth-child(2)")

	b.show("catalog")
	b.await(".activity code", "ferryman rollout continue")
	check("waiting")
	b.show("billing")
	b.await("#rollout", "Rolled back", "pg_partman_bgw")
	check("rolled-back")
	b.show("sessions-us")
	b.await("#writes", "Unavailable")
	b.await("#timeline", "In progress", "Old primary fenced")
	b.await("#downtime", "in 1 outage")
	check("failing-over")
	b.show("subscribers")
	b.await(".layer", "Management", "Node group 0 2 of 2 healthy", "Node group 1 1 of 2 healthy")
	b.await(`.box[data-node="mgm1"]`, "arbitrator")
	b.await("#backups", "Restorable to 14 backups")
	check("node-groups")
	b.show("warehouse")
	b.assertNothingHealthy()
	check("stale")

	const dark = `Number(getComputedStyle(document.body).backgroundColor.match(/\d+/)[0]) < 128`
	b.prefer("dark")
	b.awaitTrue(dark)
	b.show("orders")
	check("rollout-dark")
	b.click(".brand")
	b.await(".fleet")
	check("fleet-dark")
	t.Log("a chosen theme overrides the system's, and is remembered")
	b.click("#theme")
	b.call("POST", "/refresh", object{}, nil)
	b.await(".fleet")
	b.awaitTrue(fmt.Sprintf("!(%s)", dark))
}
