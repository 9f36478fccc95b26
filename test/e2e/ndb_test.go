//go:build e2e

package e2e

import (
	"context"
	"errors"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"ferryman"
	"ferryman/dbhooks/ndb"
	"ferryman/internal/sandbox"
	"ferryman/test/internal/harness"
)

// newNDBCompany returns the demo's cluster with one SQL node, before its first desired state is
// published.
func newNDBCompany(t *testing.T, configuration string) *company {
	t.Helper()
	bin := os.Getenv("FERRYMAN_NDB_RELEASES")
	if bin == "" {
		t.Skip("needs NDB's programs; scripts/lab/test runs this")
	}
	engine, err := sandbox.NewNDBEngine(bin)
	if err != nil {
		t.Fatal(err)
	}
	c := newCompanyOf(t, engine, configuration)
	if err = c.Cluster.Serve(t.Context()); err == nil {
		c.Doc, err = c.Cluster.FirstDocument()
	}
	if err != nil {
		t.Fatal(err)
	}
	c.setCount(ndb.RoleSQL, 1)
	return c
}

func (c *company) setCount(role string, count int) {
	spec := c.Doc.Database.Roles[role]
	spec.Count = count
	c.Doc.Database.Roles[role] = spec
}

// awaitNDB is like wait, but allows for a rolling restart of NDB.
func (c *company) awaitNDB(t *testing.T, check func(ferryman.Report) error) (r ferryman.Report) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	if err := c.Until(ctx, func(now ferryman.Report) error { r = now; return check(r) }); err != nil {
		t.Fatalf("%v\n%s", err, harness.EventLog(r))
	}
	return r
}

func TestNDBSecondManagementNode(t *testing.T) {
	c := newNDBCompany(t, "")
	c.change(t)
	c.awaitNDB(t, c.quiet())
	c.Writer.Start(t.Context(), "add")

	c.Doc.Nodes++
	c.setCount(ndb.RoleManagement, 2)
	c.change(t)
	r := c.awaitNDB(t, c.quiet())
	t.Log(harness.EventLog(r))
	second := r.State.Topology.OfRole(ndb.RoleManagement)[1]
	c.awaitNDB(t, func(r ferryman.Report) error {
		svc, _ := r.View.Observed(second)
		if m := svc.Instance.Membership; m == nil || len(m.Connected) != len(r.State.Topology.Services) {
			return errors.New("the new management node is not connected to all nodes")
		}
		return nil
	})
	c.checkWrites(t)
}

// TestNDBInitialRestart changes a parameter for which each data node must copy its data again. The
// first attempt loses the only running data node, and must recover with the previous value.
func TestNDBInitialRestart(t *testing.T) {
	c := newNDBCompany(t, "")
	c.change(t)
	before := c.awaitNDB(t, c.quiet())
	c.Writer.Start(t.Context(), "before")
	c.write(t)
	c.Writer.Stop() // a crash of the whole group may lose the latest commits
	change := func(size string) {
		(*c.Doc.Database.Roles[ndb.RoleData].Parameters)["FragmentLogFileSize"] = size
		c.change(t)
	}
	expect := func(want ferryman.PartStatus) ferryman.Report {
		r := c.awaitNDB(t, c.quiet())
		if got := r.State.Rollout.Part(ferryman.PartDatabase).Status; got != want {
			t.Fatalf("the rollout is %s, want %s\n%s", got, want, harness.EventLog(r))
		}
		c.ReadBack(t.Context())
		if c.Checked == 0 || len(c.Lost) > 0 {
			t.Fatalf("of %d writes, these are lost: %q", c.Checked, c.Lost)
		}
		return r
	}

	change("6M")
	data := before.State.Topology.OfRole(ndb.RoleData)
	c.awaitNDB(t, func(r ferryman.Report) error {
		if !slices.ContainsFunc(r.State.Ledger, func(st ferryman.Step) bool {
			return st.Op == ferryman.OpClone && st.Node == data[0].Node && st.Outcome.Done()
		}) {
			return errors.New("the first data node still has its files")
		}
		// Once it runs, it waits for its peer instead of failing.
		if svc, _ := r.View.Observed(data[0]); !svc.Instance.Running {
			return errors.New("the first data node has not been started")
		}
		return nil
	})
	peer, _ := before.View.Observed(data[1])
	if err := syscall.Kill(peer.Instance.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	expect(ferryman.PartReverted)

	change("8M")
	r := expect(ferryman.PartComplete)
	t.Log(harness.EventLog(r))
	for _, p := range data {
		if svc, _ := r.View.Observed(p); len(svc.Instance.SetAside) == 0 {
			t.Errorf("data node %d has no preserved files", p.ID)
		}
	}
}
