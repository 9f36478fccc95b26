//go:build e2e

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/internal/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// One cluster has its network cut in every way, while a client that is not cut
// off writes to every instance: also to a primary that has lost all others.
func TestNetworkCuts(t *testing.T) {
	d := newDivided(t, light{}, openDemodb, "")
	d.inTheirPlaces(t)
	d.run(t, "the primary's host is lost", func(t *testing.T) { d.lose(t) })
	d.run(t, "the host of the primary and Raft's leader is lost", d.bothLost)
	d.run(t, "the primary's cable is pulled", d.unplugged)
	for _, s := range []scene{
		{"the primary from all", func(c cast) []way { return between(c.primary, c.leader, c.third) }, becomesAside},
		{"the primary from Raft's leader", func(c cast) []way { return between(c.primary, c.leader) }, becomesAnother},
		{"the primary cannot send to Raft's leader", func(c cast) []way { return from(c.primary, c.leader) }, becomesAnother},
		{"the primary cannot hear Raft's leader", func(c cast) []way { return to(c.primary, c.leader) }, becomesAnother},
		{"the primary cannot send", func(c cast) []way { return from(c.primary, c.leader, c.third) }, becomesAside},
		{"the primary cannot hear", func(c cast) []way { return to(c.primary, c.leader, c.third) }, becomesAside},
		{"Raft's leader from all", func(c cast) []way { return between(c.leader, c.primary, c.third) }, stays},
		{"Raft's leader cannot send", func(c cast) []way { return from(c.leader, c.primary, c.third) }, stays},
		{"Raft's leader cannot hear", func(c cast) []way { return to(c.leader, c.primary, c.third) }, stays},
		{"the third from the primary and Raft's leader", func(c cast) []way { return between(c.third, c.primary, c.leader) }, stays},
		{"the third from the primary", func(c cast) []way { return between(c.third, c.primary) }, stays},
		{"the third from Raft's leader", func(c cast) []way { return between(c.third, c.leader) }, stays},
		{"clients from the primary", func(c cast) []way { return between(clients, c.primary) }, staysUnseen},
		{"the api-server from all", func(c cast) []way { return between(apiServer, c.primary, c.leader, c.third) }, stays},
		{"the primary and the api-server from all", func(c cast) []way {
			return append(between(c.primary, c.leader, c.third), between(apiServer, c.primary, c.leader, c.third)...)
		}, becomesAside},
	} {
		d.run(t, s.name, func(t *testing.T) { d.play(t, s) })
	}
	d.run(t, "the primary flaps", func(t *testing.T) { d.flaps(t, func(c cast) string { return c.primary }) })
	d.run(t, "Raft's leader flaps", func(t *testing.T) { d.flaps(t, func(c cast) string { return c.leader }) })
	d.verdict(t)
}

// The same with Redis, which takes writes that no replica has: a second primary
// would be seen at once. What a replica had, as WAIT said, is not lost.
func TestNetworkCutsOfRedis(t *testing.T) {
	eng := realRedis(t)
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(harness.Password), 0o600); err != nil {
		t.Fatal(err)
	}
	d := newDivided(t, harness.AuthRedis{Engine: eng}, harness.OpenAuthRedis, fmt.Sprintf("database: {password_file: %q}\n", file))
	d.volatile = true
	d.run(t, "all from each other", d.keptInPlace)
	for _, s := range []scene{
		{"the primary from all", func(c cast) []way { return between(c.primary, c.leader, c.third) }, becomesAside},
		{"the primary from Raft's leader", func(c cast) []way { return between(c.primary, c.leader) }, becomesAnother},
		{"the primary cannot send", func(c cast) []way { return from(c.primary, c.leader, c.third) }, becomesAside},
		{"the primary cannot hear", func(c cast) []way { return to(c.primary, c.leader, c.third) }, becomesAside},
		{"Raft's leader from all", func(c cast) []way { return between(c.leader, c.primary, c.third) }, stays},
	} {
		d.run(t, s.name, func(t *testing.T) { d.play(t, s) })
	}
	d.run(t, "the primary flaps", func(t *testing.T) { d.flaps(t, func(c cast) string { return c.primary }) })
	d.run(t, "the primary's host is lost", func(t *testing.T) { d.lose(t) })
	d.verdict(t)
}

// How long nobody can write, by the length of the lease.
func TestWriteGapsOfCuts(t *testing.T) {
	d := newDivided(t, light{}, openDemodb, "")
	for _, ttl := range []time.Duration{5 * time.Second, 2 * time.Second} {
		d.Doc.Database.Failover.LeaseTTL = model.Duration(ttl)
		d.change(t)
		d.pace(t)
		var cut, lost gaps
		for range harness.Rounds(1, 3) {
			cut = append(cut, d.play(t, scene{"the primary from all", func(c cast) []way { return between(c.primary, c.leader, c.third) }, becomesAside}))
			lost = append(lost, d.lose(t))
		}
		t.Logf("lease of %s: the primary is cut off: %s", ttl, cut)
		t.Logf("lease of %s: its host is lost: %s", ttl, lost)
	}
	d.verdict(t)
}

// divided is a cluster on a network that is cut, and its client.
type divided struct {
	*localCluster
	lan
	*harness.Recorder
	// volatile databases leave nothing behind that could be set aside.
	volatile bool
	scenes   int
	struck   map[string]int // packets lost, by what was cut
}

// cast are the hosts by their parts.
type cast struct{ primary, leader, third string }

func newDivided(t *testing.T, eng sandbox.Engine, open func(addr string) harness.Putter, configuration string) *divided {
	t.Helper()
	l := newLAN(t)
	c := newCompanyOf(t, eng, backOnDisk+configuration)
	c.failover = harness.Automatic(model.DefaultLeaseTTL.Std())
	c.Cluster.Network, c.Cluster.Address = l, l.address(apiServer)+":8000"
	c.open(t)
	c.pace(t)
	return &divided{localCluster: c, lan: l, Recorder: c.recording(t, "a", harness.Acknowledged, open), struck: map[string]int{}}
}

// pace restarts every agent, after which its elections follow the lease that is
// committed. A rollout does that too, and takes a longer lease for a while.
func (c *localCluster) pace(t *testing.T) {
	t.Helper()
	for _, name := range harness.Names(c.guard(t)) {
		c.kill(t, name)
		c.revive(t, name)
		c.guard(t)
	}
}

// inTheirPlaces fails the test if anything of a host runs elsewhere: it would be
// cut off from nothing.
func (d *divided) inTheirPlaces(t *testing.T) {
	r := d.guard(t)
	for _, host := range harness.Names(r) {
		want, err := os.Stat(d.path(host))
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range []part{theAgent, theGuard, theDatabase} {
			process, err := d.process(host, p)
			if p == theGuard && host != harness.PrimaryHost(r) {
				continue
			}
			if err != nil {
				t.Fatal(err)
			}
			if got, err := os.Stat(fmt.Sprintf("/proc/%d/ns/net", process.Pid)); err != nil || !os.SameFile(got, want) {
				t.Fatalf("the %s of %s is not in its network (%v)", p, host, err)
			}
		}
	}
}

// outcome of a cut for the primary.
type fate int

const (
	stays          fate = iota // the same one accepts writes all the time
	staysUnseen                // the same one accepts writes that no client sends
	becomesAnother             // another one takes over
	becomesAside               // and what only the old one has is set aside
)

// scene is one cut: what is lost, and what must come of it.
type scene struct {
	name string
	cut  func(cast) []way
	fate fate
}

func (d *divided) run(t *testing.T, name string, do func(*testing.T)) {
	if !t.Run(name, do) {
		t.FailNow() // after one that failed the next only shows what follows from it
	}
	d.scenes++
}

// begin sees all well, and the failovers so far forgotten.
func (d *divided) begin(t *testing.T) (before model.Report, c cast) {
	t.Helper()
	d.calm(t)
	before = d.guard(t)
	c = cast{primary: harness.PrimaryHost(before), leader: harness.NameOf(before, before.View.Self)}
	for _, n := range harness.Others(before) {
		if n != c.leader {
			c.third = n
		}
	}
	return before, c
}

// play cuts, sees what comes of it, heals, and returns the gap. Another leader
// may come by chance, for whom the cut is another: then it is made anew.
func (d *divided) play(t *testing.T, s scene) time.Duration {
	t.Helper()
	for range 5 {
		before, c := d.begin(t)
		began := time.Now()
		d.lan.cut(t, s.cut(c))
		var struck bool
		if s.fate >= becomesAnother {
			struck = d.replaced(t, before, s.fate == becomesAnother)
		} else {
			struck = d.kept(t, before, s.fate == stays, s.cut(c))
		}
		lost := d.heal(t)
		if !struck {
			continue
		}
		if lost == 0 {
			t.Error("the cut lost no packet")
		}
		d.struck[s.name] += lost
		return d.end(t, before, began, s.fate == becomesAside)
	}
	t.Fatal("each time another led")
	return 0
}

// replaced waits for another primary in the next epoch, or until another leads,
// if that is an answer, and tells which it was.
func (d *divided) replaced(t *testing.T, before model.Report, orLed bool) bool {
	t.Helper()
	after := d.wait(t, "another primary", func(r model.Report) error {
		switch {
		case r.State.Primary.Epoch > before.State.Primary.Epoch:
			return d.AnsweredSince(r.State.Primary.Since)
		case orLed && r.State.Failover == nil && r.View.Self != before.View.Self:
			return nil
		}
		return errors.New("the primary is still that of before")
	})
	got := after.State.Primary
	if orLed && got.Node == before.State.Primary.Node && after.View.Self != before.View.Self {
		return false // its leader of now reaches it: the cut was none, and is made again
	}
	if got.Epoch != before.State.Primary.Epoch+1 || got.Node == before.State.Primary.Node {
		t.Errorf("%s is the primary of epoch %d, after %s of epoch %d\n%s", harness.PrimaryHost(after), got.Epoch, harness.PrimaryHost(before), before.State.Primary.Epoch, harness.EventLog(after))
	}
	return true
}

// kept lets more than two leases pass, and wants the primary to be the one of
// before. It tells whether that was put to the test: not if it was replaced by
// another leader, who is cut off from it.
func (d *divided) kept(t *testing.T, before model.Report, seen bool, cut []way) bool {
	t.Helper()
	over := time.Now().Add(5 * before.State.Primary.Lease.Length.Std() / 2)
	primary, another := harness.PrimaryHost(before), false
	after := d.wait(t, "the cut lasts", func(r model.Report) error {
		leader := harness.NameOf(r, r.View.Self)
		another = another || r.State.Primary.Epoch == before.State.Primary.Epoch && r.View.Self != before.View.Self && (slices.Contains(cut, way{leader, primary}) || slices.Contains(cut, way{primary, leader}))
		if left := time.Until(over); left > 0 {
			return fmt.Errorf("%s more", left)
		}
		return nil
	})
	if after.State.Primary.Epoch != before.State.Primary.Epoch {
		if another {
			return false
		}
		t.Errorf("%s was replaced, and did not need to be\n%s", primary, harness.EventLog(after))
	}
	if seen {
		harness.Eventually(t, "writes go on", func() error { return d.AnsweredSince(over) })
	}
	return true
}

// end sees all well again, everything lawful, and nothing lost.
func (d *divided) end(t *testing.T, before model.Report, began time.Time, aside bool) time.Duration {
	t.Helper()
	healed := time.Now()
	after := d.guard(t)
	took := time.Since(healed)
	if aside && !d.volatile {
		d.setAside(t, before, after, began)
	}
	d.CheckEpochs(t)
	writes, _ := d.Record(t)
	writes = slices.DeleteFunc(writes, func(w harness.Attempt) bool { return w.Sent.Before(began) })
	d.intact(t, writes)
	g := harness.Gap(writes, harness.Acknowledged, began, time.Now())
	after.State.Events = slices.DeleteFunc(after.State.Events, func(e model.Event) bool { return e.Time.Before(began) })
	t.Logf("epoch %d to %d; longest write gap %s; all well %s after it healed; %s\n%s", before.State.Primary.Epoch, after.State.Primary.Epoch,
		g.Round(time.Millisecond), took.Round(time.Millisecond), harness.CountOutcomes(writes), harness.EventLog(after))
	return g
}

// intact fails the test if the primary lacks one of the acknowledged writes.
func (d *divided) intact(t *testing.T, writes []harness.Attempt) {
	t.Helper()
	var keys []string
	for _, w := range writes {
		if w.Outcome == harness.Acknowledged {
			keys = append(keys, w.Key)
		}
	}
	var held map[string]string
	r := d.wait(t, "the primary is read", func(r model.Report) (err error) {
		held, err = d.Cluster.Engine.Read(t.Context(), r.State.Members[r.State.Primary.Node].Services[0].Address, keys)
		return err
	})
	lost := harness.Missing(writes, harness.Acknowledged, held)
	for _, w := range lost[:min(5, len(lost))] {
		t.Errorf("%s was acknowledged by %s at %s, and is lost", w.Key, w.Instance, w.Answered.Format("15:04:05.000000"))
	}
	if len(lost) > 0 {
		t.Errorf("%d acknowledged writes are lost\n%s", len(lost), harness.EventLog(r))
	}
}

// setAside finds in an event where that is which only the old primary had, and
// there at least one of the writes that it was sent in vain.
func (d *divided) setAside(t *testing.T, before, after model.Report, began time.Time) {
	t.Helper()
	old := before.State.Primary.Node
	var dir string
	for _, e := range after.State.Events {
		if _, rest, ok := strings.Cut(e.Text, "were preserved in "); ok && e.Node == old && e.Time.After(began) {
			dir, _, _ = strings.Cut(rest, ";")
		}
	}
	if dir == "" {
		t.Errorf("no event says where that was set aside which only %s had\n%s", harness.PrimaryHost(before), harness.EventLog(after))
		return
	}
	var data []byte
	err := filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		raw, err := os.ReadFile(path)
		data = append(data, raw...)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	writes, _ := d.Record(t)
	instance := before.State.Members[old].Services[0].Address
	if !slices.ContainsFunc(writes, func(w harness.Attempt) bool {
		return w.Instance == instance && w.Sent.After(began) && w.Outcome != harness.Acknowledged && bytes.Contains(data, []byte(w.Key))
	}) {
		t.Errorf("%s holds none of the writes that only %s had", dir, harness.PrimaryHost(before))
	}
}

// flaps cuts a host off from all others and heals that again, for three leases,
// each time for a twentieth to a third of one.
func (d *divided) flaps(t *testing.T, who func(cast) string) {
	before, c := d.begin(t)
	host, began, times := who(c), time.Now(), 0
	lease := before.State.Primary.Lease.Length.Std()
	for pause := lease / 20; time.Since(began) < 3*lease; pause = pause*17/10%(6*lease/20) + lease/20 {
		d.lan.cut(t, between(host, slices.DeleteFunc(harness.Names(before), func(n string) bool { return n == host })...))
		time.Sleep(pause) // the cut itself, not a wait for something
		d.struck["flapping"] += d.heal(t)
		times++
		time.Sleep(pause)
	}
	t.Logf("%s was cut off %d times", host, times)
	d.end(t, before, began, false)
}

// unplugged cuts the primary off from all, clients included.
func (d *divided) unplugged(t *testing.T) {
	before, c := d.begin(t)
	began := time.Now()
	d.plug(t, c.primary, false)
	d.replaced(t, before, false)
	d.plug(t, c.primary, true)
	d.struck["a cable"]++
	d.end(t, before, began, false)
}

// lose loses the primary's host, without a farewell of its kernel, and brings it
// back.
func (d *divided) lose(t *testing.T) time.Duration {
	t.Helper()
	before, c := d.begin(t)
	began := time.Now()
	d.powerOff(t, c.primary)
	d.replaced(t, before, false)
	d.powerOn(t, c.primary)
	return d.end(t, before, began, false)
}

func (d *divided) powerOff(t *testing.T, host string) {
	t.Helper()
	d.plug(t, host, false)
	d.destroy(t, host)
	d.struck["a host"]++
}

func (d *divided) powerOn(t *testing.T, host string) {
	t.Helper()
	d.plug(t, host, true)
	d.revive(t, host)
}

// bothLost has Raft's leader beside the primary, which only lasts until it is
// transferred, and loses their host at once. The leader of before is cut off
// until then: the primary's agent or the third's is elected.
func (d *divided) bothLost(t *testing.T) {
	for range 10 {
		before, c := d.begin(t)
		began := time.Now()
		d.lan.cut(t, between(c.leader, c.primary, c.third))
		var next string
		harness.Eventually(t, "another leads", func() error {
			l, err := d.local(t.Context(), c.primary)
			if next = l.Leader.Name; err == nil && (next == c.leader || next == "") {
				err = errors.New("none does")
			}
			return err
		})
		if next != c.primary {
			d.heal(t)
			d.guard(t)
			continue
		}
		d.powerOff(t, c.primary)
		d.struck["Raft's leader beside the primary"] += d.heal(t)
		d.replaced(t, before, false)
		d.powerOn(t, c.primary)
		d.end(t, before, began, false)
		return
	}
	t.Fatal("the primary's agent was never elected")
}

// verifyWrites judges the whole, and tells what was done.
func (d *divided) verdict(t *testing.T) {
	t.Helper()
	if t.Failed() {
		return
	}
	verifyWrites(t, d.Recorder, d.localCluster)
	d.checkWrites(t)
	t.Logf("%d scenarios", d.scenes)
	for _, what := range slices.Sorted(maps.Keys(d.struck)) {
		t.Logf("%s: %d", what, d.struck[what])
		if d.struck[what] == 0 {
			t.Errorf("%s never struck", what)
		}
	}
}
