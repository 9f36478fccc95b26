//go:build e2e

package dashboard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/demo/sandbox"
	"ferryman/internal/host/port"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// cluster is a real three-node cluster of demodb, whose api-server is of this build.
type cluster struct {
	*sandbox.Cluster
	t          testing.TB
	doc        model.Document
	stopServer func()
}

// startCluster runs program as the agents, and opens the dashboard at the address that the demo
// prints. Each of changes is applied before the first host starts.
func startCluster(t testing.TB, b *browser, program string, changes ...func(*cluster)) *cluster {
	t.Helper()
	hosts, err := sandbox.New(t.Context(), sandbox.DemoEngine{}, program)
	must(t, err)
	t.Cleanup(func() { must(t, hosts.Destroy()) })
	c := &cluster{Cluster: hosts, t: t}
	c.Address = port.Free()
	c.doc, err = c.FirstDocument()
	must(t, err)
	c.doc.Database.Failover.LeaseTTL = model.DefaultLeaseTTL // the demo's is too short for a busy machine
	for _, change := range changes {
		change(c)
	}
	must(t, c.Publish(&c.doc))
	c.startServer()
	c.settle(c.doc.Database.Version)
	b.open(c.DashboardURL())
	b.await(`.cluster[data-health="ok"] #healthy`, "3 of 3")
	return c
}

func (c *cluster) startServer() {
	c.stopServer = background(c.t, func(ctx context.Context) error {
		return sandbox.ServeAPI(ctx, c.Dir, c.Address, slog.New(slog.DiscardHandler))
	})
}

// settle waits until the cluster runs version, with automatic failover.
func (c *cluster) settle(version string) (r model.Report) {
	c.t.Helper()
	armed := harness.FailoverArmed(harness.Idle(c.doc, version), c.doc.Database.Failover.LeaseTTL, 1)
	pageWait.Until(c.t, "the cluster settles", func() (err error) {
		if r, err = c.Report(c.t.Context()); err != nil {
			return err
		}
		return armed(r)
	})
	return r
}

// failOver kills the primary's host, and checks what the page shows of the failover.
func (c *cluster) failOver(b *browser) {
	c.t.Helper()
	old := harness.PrimaryHost(c.settle(c.doc.Database.Version))
	b.await(fmt.Sprintf(`.box.primary[data-node=%q]`, old), "healthy")
	healths := b.watch(".heading .pill")
	must(c.t, c.Processes().Kill(c.t.Context(), old))
	var next string
	pageWait.Until(c.t, "another node accepts writes", func() error {
		r, err := c.Report(c.t.Context())
		if next = assess.Writes(r).On; err == nil && (next == "" || next == old) {
			err = errors.New("none does")
		}
		return err
	})
	b.await("#timeline", fmt.Sprintf("Failover from %s to %s Completed", old, next),
		"Writes un", "Failure detected", "New primary chosen", "Promoted")
	b.await(fmt.Sprintf(`.box.primary.good[data-node=%q]`, next))
	b.await("#writes", "Available on "+next)
	b.awaitTrue(`/outage|unknown/.test($("#downtime figcaption").innerText)`)
	if !strings.Contains(healths(), "Critical") {
		c.t.Error("the page never showed the cluster as critical")
	}
}

func TestRealCluster(t *testing.T) {
	b := newBrowser(t)
	c := startCluster(t, b, harness.BuildAgent(t, agentVersion))
	first, next, broken := c.Engine.Versions()

	t.Log("a rollout waits after its canary, and names the command that continues it")
	c.doc.Database.Version, c.doc.Rollout.Bake = next, model.Duration(time.Hour)
	must(t, c.Publish(&c.doc))
	b.await(".activity code", "ferryman rollout continue")
	b.await(`.part[data-part="database"]`, first+" → "+next, "In progress", "updated in", "pending")
	b.screenshot("live-rollout", 0)
	must(t, c.Request(t.Context(), model.Request{Kind: model.RequestContinue, By: "a test"}))
	c.settle(next)
	b.awaitTrue(`$$('.track [data-state="updated"]').length === 3`)
	b.await("#timeline", "Switchover", "Completed")

	t.Log("a broken release is rolled back")
	c.doc.Database.Version = broken
	must(t, c.Publish(&c.doc))
	b.await(`.part[data-part="database"]`, next+" → "+broken, "Rolled back", "start on")
	b.await(`.track [data-state="rolled back"]`)
	b.await(`.cluster[data-health="warning"] #problems code`, "ferryman rollout lift demodb/"+broken)
	b.screenshot("live-rolled-back", 0)

	t.Log("the primary's host fails")
	c.doc.Database.Version = next
	must(t, c.Publish(&c.doc))
	c.failOver(b)
	b.screenshot("live-failover", 0)
}
