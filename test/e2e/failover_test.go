//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// calm forgets the failovers so far, as a person does who knows why they were:
// it is refused while there is one.
func (c *localCluster) calm(t *testing.T) {
	t.Helper()
	harness.Eventually(t, "the failovers so far are forgotten", func() error {
		return c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestFailover, By: "a test"})
	})
}

// ask has the cluster take a request, whose leader may just be another.
func (c *localCluster) ask(t *testing.T, r model.Request) {
	t.Helper()
	harness.Eventually(t, string(r.Kind), func() error {
		err := c.Cluster.Request(t.Context(), r)
		if errors.Is(err, model.ErrRefused) {
			t.Fatal(err)
		}
		return err
	})
}

// gaps are the longest times without a write, one of each round.
type gaps []time.Duration

func (g gaps) String() string {
	if len(g) == 0 {
		return "no gaps"
	}
	var all []string
	for _, d := range g {
		all = append(all, d.Round(time.Millisecond).String())
	}
	return fmt.Sprintf("longest write gap: median %s, worst %s (%s)", harness.Median(g).Round(time.Millisecond), slices.Max(g).Round(time.Millisecond), strings.Join(all, " "))
}

// One cluster loses its primary again and again, in every way that is planned
// or not, while every instance is written to.
func TestPrimariesInARow(t *testing.T) {
	t.Parallel()
	moves, hooks := newAddress(t)
	c, e := watched(t, backOnDisk+hooks)
	for _, s := range []struct {
		name string
		do   func(*testing.T)
	}{
		{"an address follows", func(t *testing.T) { c.addressMoves(t, e, moves) }},
		{"switchovers", func(t *testing.T) { c.switchovers(t, e, harness.Rounds(3, 20)) }},
		{"databases are killed", func(t *testing.T) {
			if n := harness.Rounds(3, 20); c.databasesKilled(t, e, n) == 0 {
				t.Errorf("of %d databases that were killed none was started again in its place", n)
			}
		}},
		{"hosts are lost", func(t *testing.T) { c.hostsLost(t, e, harness.Rounds(4, 20)) }},
	} {
		if !t.Run(s.name, s.do) {
			return
		}
	}
	verifyWrites(t, e, c)
	c.checkWrites(t)
}

func (c *localCluster) switchovers(t *testing.T, e *harness.Recorder, n int) {
	var g gaps
	for range n {
		before := c.guard(t)
		to, began := harness.Others(before)[0], time.Now()
		c.ask(t, model.Request{Kind: model.RequestSwitchover, Node: to, By: "a test"})
		after, _ := c.succeededBy(t, e, before)
		if got := harness.PrimaryHost(after); got != to && after.State.Primary.Epoch == before.State.Primary.Epoch+1 {
			t.Errorf("%s is the primary of epoch %d, want %s\n%s", got, after.State.Primary.Epoch, to, harness.EventLog(after))
		}
		c.settle(t)
		g = append(g, e.Gap(began))
	}
	e.CheckEpochs(t)
	t.Logf("%d switchovers; %s", n, g)
}

// hostsLost kills the primary's host as a power failure does, and starts it
// again on its disk once another has taken over.
func (c *localCluster) hostsLost(t *testing.T, e *harness.Recorder, n int) {
	words, asked := 0, c.asked
	var g gaps
	for range n {
		before := c.guard(t)
		lost, began := harness.PrimaryHost(before), time.Now()
		c.destroy(t, lost)
		_, word := c.succeededBy(t, e, before)
		if word {
			words++
		} else {
			g = append(g, e.Gap(began)) // the person took no time to speak of, and yet it would be theirs
		}
		c.revive(t, lost)
	}
	c.guard(t)
	e.CheckEpochs(t)
	if n > 3 && c.asked == asked { // also between two of them, where a busy machine lost a primary more
		t.Errorf("%d failovers in a row, and a person was never asked", n)
	}
	t.Logf("%d hosts lost, %d times a person was asked; %s", n, words, g)
}

// databaseKilled kills the primary's database alone, and waits for writes after
// that. It tells whether they are in the same place.
func (c *localCluster) databaseKilled(t *testing.T, e *harness.Recorder, before model.Report) (revived bool) {
	t.Helper()
	host := harness.PrimaryHost(before)
	was := harness.StartID(t, before, host)
	c.strike(t, host, kills(theDatabase))
	c.wait(t, "a primary accepts writes again", func(r model.Report) error {
		if err := c.answer(t, r); err != nil {
			return err
		}
		p := r.State.Primary
		if revived = p.Epoch == before.State.Primary.Epoch; !revived {
			return e.AnsweredSince(p.Since)
		}
		svc, ok := r.View.Nodes[p.Node].Status.Service(p.Slot)
		if !ok || svc.Unit.StartID == was || !svc.Instance.Writable {
			return errors.New("it is not back")
		}
		return e.AnsweredSince(svc.Unit.Since)
	})
	return revived
}

// databasesKilled kills the primary's database alone. It is started again in
// its place, and another takes over where that does not last.
func (c *localCluster) databasesKilled(t *testing.T, e *harness.Recorder, n int) (revived int) {
	c.calm(t)
	var g gaps
	for range n {
		before, began := c.guard(t), time.Now()
		if c.databaseKilled(t, e, before) {
			revived++
		}
		c.guard(t)
		g = append(g, e.Gap(began))
	}
	e.CheckEpochs(t)
	t.Logf("%d databases killed, %d revived in place, %d replaced; %s", n, revived, n-revived, g)
	return revived
}
