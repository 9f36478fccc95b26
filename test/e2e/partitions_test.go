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
func TestNetworkPartitions(t *testing.T) {
	d := newPartitionTest(t, smallDemo{}, openDemodb, "")
	d.checkNamespaces(t)
	d.run(t, "the primary's host is lost", func(t *testing.T) { d.losePrimaryHost(t) })
	d.run(t, "the host of the primary and Raft's leader is lost", d.losePrimaryAndLeader)
	d.run(t, "the primary's cable is pulled", d.unplugPrimary)
	for _, s := range []partitionCase{
		{"the primary from all", func(c hostRoles) []link { return between(c.primary, c.leader, c.third) }, failsOverWithPreservedData},
		{"the primary from Raft's leader", func(c hostRoles) []link { return between(c.primary, c.leader) }, failsOver},
		{"the primary cannot send to Raft's leader", func(c hostRoles) []link { return from(c.primary, c.leader) }, failsOver},
		{"the primary cannot hear Raft's leader", func(c hostRoles) []link { return to(c.primary, c.leader) }, failsOver},
		{"the primary cannot send", func(c hostRoles) []link { return from(c.primary, c.leader, c.third) }, failsOverWithPreservedData},
		{"the primary cannot hear", func(c hostRoles) []link { return to(c.primary, c.leader, c.third) }, failsOverWithPreservedData},
		{"Raft's leader from all", func(c hostRoles) []link { return between(c.leader, c.primary, c.third) }, primaryStays},
		{"Raft's leader cannot send", func(c hostRoles) []link { return from(c.leader, c.primary, c.third) }, primaryStays},
		{"Raft's leader cannot hear", func(c hostRoles) []link { return to(c.leader, c.primary, c.third) }, primaryStays},
		{"the third from the primary and Raft's leader", func(c hostRoles) []link { return between(c.third, c.primary, c.leader) }, primaryStays},
		{"the third from the primary", func(c hostRoles) []link { return between(c.third, c.primary) }, primaryStays},
		{"the third from Raft's leader", func(c hostRoles) []link { return between(c.third, c.leader) }, primaryStays},
		{"clients from the primary", func(c hostRoles) []link { return between(clients, c.primary) }, primaryStaysUnreachable},
		{"the api-server from all", func(c hostRoles) []link { return between(apiServer, c.primary, c.leader, c.third) }, primaryStays},
		{"the primary and the api-server from all", func(c hostRoles) []link {
			return append(between(c.primary, c.leader, c.third), between(apiServer, c.primary, c.leader, c.third)...)
		}, failsOverWithPreservedData},
	} {
		d.run(t, s.name, func(t *testing.T) { d.partition(t, s) })
	}
	d.run(t, "the primary flaps", func(t *testing.T) { d.flap(t, func(c hostRoles) string { return c.primary }) })
	d.run(t, "Raft's leader flaps", func(t *testing.T) { d.flap(t, func(c hostRoles) string { return c.leader }) })
	d.verify(t)
}

// The same with Redis, which takes writes that no replica has: a second primary
// would be seen at once. What a replica had, as WAIT said, is not lost.
func TestNetworkPartitionsWithRedis(t *testing.T) {
	eng := realRedis(t)
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(harness.Password), 0o600); err != nil {
		t.Fatal(err)
	}
	d := newPartitionTest(t, harness.AuthRedis{Engine: eng}, harness.OpenAuthRedis, fmt.Sprintf("database: {password_file: %q}\n", file))
	d.volatile = true
	d.run(t, "all from each other", d.partitionAllHosts)
	for _, s := range []partitionCase{
		{"the primary from all", func(c hostRoles) []link { return between(c.primary, c.leader, c.third) }, failsOverWithPreservedData},
		{"the primary from Raft's leader", func(c hostRoles) []link { return between(c.primary, c.leader) }, failsOver},
		{"the primary cannot send", func(c hostRoles) []link { return from(c.primary, c.leader, c.third) }, failsOverWithPreservedData},
		{"the primary cannot hear", func(c hostRoles) []link { return to(c.primary, c.leader, c.third) }, failsOverWithPreservedData},
		{"Raft's leader from all", func(c hostRoles) []link { return between(c.leader, c.primary, c.third) }, primaryStays},
	} {
		d.run(t, s.name, func(t *testing.T) { d.partition(t, s) })
	}
	d.run(t, "the primary flaps", func(t *testing.T) { d.flap(t, func(c hostRoles) string { return c.primary }) })
	d.run(t, "the primary's host is lost", func(t *testing.T) { d.losePrimaryHost(t) })
	d.verify(t)
}

// How long nobody can write, by the length of the lease.
func TestLeaseLengthDowntimeBenchmark(t *testing.T) {
	d := newPartitionTest(t, smallDemo{}, openDemodb, "")
	for _, ttl := range []time.Duration{5 * time.Second, 2 * time.Second} {
		d.Doc.Database.Failover.LeaseTTL = model.Duration(ttl)
		d.publish(t)
		d.restartAllAgents(t)
		var cut, lost gaps
		for range harness.Rounds(1, 3) {
			cut = append(cut, d.partition(t, partitionCase{"the primary from all", func(c hostRoles) []link { return between(c.primary, c.leader, c.third) }, failsOverWithPreservedData}))
			lost = append(lost, d.losePrimaryHost(t))
		}
		t.Logf("lease of %s: the primary is cut off: %s", ttl, cut)
		t.Logf("lease of %s: its host is lost: %s", ttl, lost)
	}
	d.verify(t)
}

// partitionTest is a cluster on a network that is cut, and its client.
type partitionTest struct {
	*localCluster
	lan
	*harness.Recorder
	// volatile databases leave nothing behind that could be set aside.
	volatile    bool
	scenarios   int
	faultCounts map[string]int // packets lost, by what was cut
}

// hostRoles are the hosts by their parts.
type hostRoles struct{ primary, leader, third string }

func newPartitionTest(t *testing.T, eng sandbox.Engine, open func(addr string) harness.Putter, configuration string) *partitionTest {
	t.Helper()
	l := newLAN(t)
	c := newCluster(t, eng, keepLostHosts+configuration)
	c.failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std())
	c.Cluster.Network, c.Cluster.Address = l, l.address(apiServer)+":8000"
	c.bootstrap(t)
	c.restartAllAgents(t)
	return &partitionTest{localCluster: c, lan: l, Recorder: c.startRecorder(t, "a", harness.Acknowledged, open), faultCounts: map[string]int{}}
}

// restartAllAgents restarts every agent, after which its elections follow the lease that is
// committed. A rollout does that too, and takes a longer lease for a while.
func (c *localCluster) restartAllAgents(t *testing.T) {
	t.Helper()
	for _, name := range harness.Names(c.awaitFailoverReady(t)) {
		c.killAgent(t, name)
		c.startHost(t, name)
		c.awaitFailoverReady(t)
	}
}

// checkNamespaces fails the test if anything of a host runs elsewhere: it would be
// cut off from nothing.
func (d *partitionTest) checkNamespaces(t *testing.T) {
	r := d.awaitFailoverReady(t)
	for _, host := range harness.Names(r) {
		want, err := os.Stat(d.path(host))
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range []processKind{agentProcess, guardProcess, databaseProcess} {
			process, err := d.process(host, p)
			if p == guardProcess && host != harness.PrimaryHost(r) {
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
type partitionOutcome int

const (
	primaryStays               partitionOutcome = iota // the same one accepts writes all the time
	primaryStaysUnreachable                            // the same one accepts writes that no client sends
	failsOver                                          // another one takes over
	failsOverWithPreservedData                         // and what only the old one has is set aside
)

// partitionCase is one cut: what is lost, and what must come of it.
type partitionCase struct {
	name string
	cut  func(hostRoles) []link
	want partitionOutcome
}

func (d *partitionTest) run(t *testing.T, name string, do func(*testing.T)) {
	if !t.Run(name, do) {
		t.FailNow() // after one that failed the next only shows what follows from it
	}
	d.scenarios++
}

// begin sees all well, and the failovers so far forgotten.
func (d *partitionTest) begin(t *testing.T) (before model.Report, c hostRoles) {
	t.Helper()
	d.resetFailoverLimit(t)
	before = d.awaitFailoverReady(t)
	c = hostRoles{primary: harness.PrimaryHost(before), leader: harness.NameOf(before, before.View.Self)}
	for _, n := range harness.Replicas(before) {
		if n != c.leader {
			c.third = n
		}
	}
	return before, c
}

// partition cuts, sees what comes of it, heals, and returns the gap. Another leader
// may come by chance, for whom the cut is another: then it is made anew.
func (d *partitionTest) partition(t *testing.T, s partitionCase) time.Duration {
	t.Helper()
	for range 5 {
		before, c := d.begin(t)
		began := time.Now()
		d.lan.cut(t, s.cut(c))
		var effective bool
		if s.want >= failsOver {
			effective = d.awaitFailover(t, before, s.want == failsOver)
		} else {
			effective = d.checkPrimaryStays(t, before, s.want == primaryStays, s.cut(c))
		}
		lost := d.heal(t)
		if !effective {
			continue
		}
		if lost == 0 {
			t.Error("the cut lost no packet")
		}
		d.faultCounts[s.name] += lost
		return d.finish(t, before, began, s.want == failsOverWithPreservedData)
	}
	t.Fatal("each time another led")
	return 0
}

// awaitFailover waits for another primary in the next epoch, or until another leads,
// if that is an answer, and tells which it was.
func (d *partitionTest) awaitFailover(t *testing.T, before model.Report, orNewLeader bool) bool {
	t.Helper()
	after := d.await(t, "another primary", func(r model.Report) error {
		switch {
		case r.State.Primary.Epoch > before.State.Primary.Epoch:
			return d.WroteSince(r.State.Primary.Since)
		case orNewLeader && r.State.Failover == nil && r.View.Self != before.View.Self:
			return nil
		}
		return errors.New("the primary is still that of before")
	})
	got := after.State.Primary
	if orNewLeader && got.Node == before.State.Primary.Node && after.View.Self != before.View.Self {
		return false // its leader of now reaches it: the cut was none, and is made again
	}
	if got.Epoch != before.State.Primary.Epoch+1 || got.Node == before.State.Primary.Node {
		t.Errorf("%s is the primary of epoch %d, after %s of epoch %d\n%s", harness.PrimaryHost(after), got.Epoch, harness.PrimaryHost(before), before.State.Primary.Epoch, harness.EventLog(after))
	}
	return true
}

// checkPrimaryStays lets more than two leases pass, and wants the primary to be the one of
// before. It tells whether that was put to the test: not if it was replaced by
// another leader, who is cut off from it.
func (d *partitionTest) checkPrimaryStays(t *testing.T, before model.Report, seen bool, cut []link) bool {
	t.Helper()
	over := time.Now().Add(5 * before.State.Primary.Lease.Length.Std() / 2)
	primary, another := harness.PrimaryHost(before), false
	after := d.await(t, "the cut lasts", func(r model.Report) error {
		leader := harness.NameOf(r, r.View.Self)
		another = another || r.State.Primary.Epoch == before.State.Primary.Epoch && r.View.Self != before.View.Self && (slices.Contains(cut, link{leader, primary}) || slices.Contains(cut, link{primary, leader}))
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
		harness.Fast.Until(t, "writes go on", func() error { return d.WroteSince(over) })
	}
	return true
}

// finish sees all well again, everything lawful, and nothing lost.
func (d *partitionTest) finish(t *testing.T, before model.Report, began time.Time, aside bool) time.Duration {
	t.Helper()
	healed := time.Now()
	after := d.awaitFailoverReady(t)
	took := time.Since(healed)
	if aside && !d.volatile {
		d.checkPreservedData(t, before, after, began)
	}
	d.CheckEpochs(t)
	writes, _ := d.Record(t)
	writes = slices.DeleteFunc(writes, func(w harness.Attempt) bool { return w.Sent.Before(began) })
	d.checkNoDataLoss(t, writes)
	g := harness.Gap(writes, harness.Acknowledged, began, time.Now())
	after.State.Events = slices.DeleteFunc(after.State.Events, func(e model.Event) bool { return e.Time.Before(began) })
	t.Logf("epoch %d to %d; longest write gap %s; all well %s after it healed; %s\n%s", before.State.Primary.Epoch, after.State.Primary.Epoch,
		g.Round(time.Millisecond), took.Round(time.Millisecond), harness.CountOutcomes(writes), harness.EventLog(after))
	return g
}

// checkNoDataLoss fails the test if the primary lacks one of the acknowledged writes.
func (d *partitionTest) checkNoDataLoss(t *testing.T, writes []harness.Attempt) {
	t.Helper()
	var keys []string
	for _, w := range writes {
		if w.Outcome == harness.Acknowledged {
			keys = append(keys, w.Key)
		}
	}
	var held map[string]string
	r := d.await(t, "the primary is read", func(r model.Report) (err error) {
		held, err = d.Cluster.Engine.Read(t.Context(), serviceAddress(r, r.State.Primary.Node), keys)
		return err
	})
	lost := harness.MissingWrites(writes, harness.Acknowledged, held)
	for _, w := range lost[:min(5, len(lost))] {
		t.Errorf("%s was acknowledged by %s at %s, and is lost", w.Key, w.Instance, w.Answered.Format("15:04:05.000000"))
	}
	if len(lost) > 0 {
		t.Errorf("%d acknowledged writes are lost\n%s", len(lost), harness.EventLog(r))
	}
}

// checkPreservedData finds in an event where that is which only the old primary had, and
// there at least one of the writes that it was sent in vain.
func (d *partitionTest) checkPreservedData(t *testing.T, before, after model.Report, began time.Time) {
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
	instance := serviceAddress(before, old)
	if !slices.ContainsFunc(writes, func(w harness.Attempt) bool {
		return w.Instance == instance && w.Sent.After(began) && w.Outcome != harness.Acknowledged && bytes.Contains(data, []byte(w.Key))
	}) {
		t.Errorf("%s holds none of the writes that only %s had", dir, harness.PrimaryHost(before))
	}
}

// flap cuts a host off from all others and heals that again, for three leases,
// each time for a twentieth to a third of one.
func (d *partitionTest) flap(t *testing.T, who func(hostRoles) string) {
	before, c := d.begin(t)
	host, began, times := who(c), time.Now(), 0
	lease := before.State.Primary.Lease.Length.Std()
	for pause := lease / 20; time.Since(began) < 3*lease; pause = pause*17/10%(6*lease/20) + lease/20 {
		d.lan.cut(t, between(host, slices.DeleteFunc(harness.Names(before), func(n string) bool { return n == host })...))
		time.Sleep(pause) // the cut itself, not a wait for something
		d.faultCounts["flapping"] += d.heal(t)
		times++
		time.Sleep(pause)
	}
	t.Logf("%s was cut off %d times", host, times)
	d.finish(t, before, began, false)
}

// unplugPrimary cuts the primary off from all, clients included.
func (d *partitionTest) unplugPrimary(t *testing.T) {
	before, c := d.begin(t)
	began := time.Now()
	d.plug(t, c.primary, false)
	d.awaitFailover(t, before, false)
	d.plug(t, c.primary, true)
	d.faultCounts["a cable"]++
	d.finish(t, before, began, false)
}

// losePrimaryHost loses the primary's host, without a farewell of its kernel, and brings it
// back.
func (d *partitionTest) losePrimaryHost(t *testing.T) time.Duration {
	t.Helper()
	before, c := d.begin(t)
	began := time.Now()
	d.powerOff(t, c.primary)
	d.awaitFailover(t, before, false)
	d.powerOn(t, c.primary)
	return d.finish(t, before, began, false)
}

func (d *partitionTest) powerOff(t *testing.T, host string) {
	t.Helper()
	d.plug(t, host, false)
	d.killHost(t, host)
	d.faultCounts["a host"]++
}

func (d *partitionTest) powerOn(t *testing.T, host string) {
	t.Helper()
	d.plug(t, host, true)
	d.startHost(t, host)
}

// losePrimaryAndLeader has Raft's leader beside the primary, which only lasts until it is
// transferred, and loses their host at once. The leader of before is cut off
// until then: the primary's agent or the third's is elected.
func (d *partitionTest) losePrimaryAndLeader(t *testing.T) {
	for range 10 {
		before, c := d.begin(t)
		began := time.Now()
		d.lan.cut(t, between(c.leader, c.primary, c.third))
		var next string
		harness.Fast.Until(t, "another leads", func() error {
			l, err := d.localReport(t.Context(), c.primary)
			if next = l.Leader.Name; err == nil && (next == c.leader || next == "") {
				err = errors.New("none does")
			}
			return err
		})
		if next != c.primary {
			d.heal(t)
			d.awaitFailoverReady(t)
			continue
		}
		d.powerOff(t, c.primary)
		d.faultCounts["Raft's leader beside the primary"] += d.heal(t)
		d.awaitFailover(t, before, false)
		d.powerOn(t, c.primary)
		d.finish(t, before, began, false)
		return
	}
	t.Fatal("the primary's agent was never elected")
}

// verifyWrites judges the whole, and tells what was done.
func (d *partitionTest) verify(t *testing.T) {
	t.Helper()
	if t.Failed() {
		return
	}
	verifyWrites(t, d.Recorder, d.localCluster)
	d.checkWrites(t)
	t.Logf("%d scenarios", d.scenarios)
	for _, what := range slices.Sorted(maps.Keys(d.faultCounts)) {
		t.Logf("%s: %d", what, d.faultCounts[what])
		if d.faultCounts[what] == 0 {
			t.Errorf("%s never struck", what)
		}
	}
}
