package reconcile_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"ferryman/agent/plan/judge"
	"ferryman/agent/state"
	"ferryman/agent/state/recovery"
	"ferryman/model"
)

// This file has `ferryman recover`. It is the one place where the Raft log forks, so the absent
// hosts never return.

// disaster is the loss of a majority, as the survivors and the api-server have seen it.
type disaster struct {
	survivors []*simNode // the first rebuilds the cluster
	onNode    bool
	// state and voters are from the survivors' Raft logs.
	state  model.State
	voters []model.NodeID
	// last is the leader's last report, and heard the last sign of life of an absent host.
	last  model.Report
	heard time.Time
}

func (w *world) hasRecovery() bool {
	// Half of them have rotations. A minimal api-server would choose itself which hosts remain.
	return w.kind <= kindStops && !w.hasMajors && !w.minimal && rand.NewPCG(w.seed, 10).Uint64()%4 < 2
}

// drillRecovery partitions a minority from a cluster that has settled, and later destroys the
// majority. An operator keeps trying to recover throughout.
func (w *world) drillRecovery() {
	if !w.hasRecovery() || w.doc.Nodes < 3 || w.bad[w.state.Complete[model.PartDatabase].Target.Version] != "" {
		return
	}
	w.quiet = false
	w.runFor(45 * time.Second)
	w.settle()
	hold := []model.RequestKind{"", model.RequestFreeze, model.RequestUnmanage}[w.rng.IntN(3)]
	if w.rng.IntN(2) == 0 {
		w.beginSomething()
		w.runFor(w.upTo(8 * time.Second))
	}
	w.impose(hold)
	d := w.partitionSurvivors()
	if d == nil {
		w.settle()
		return
	}
	w.counts[fmt.Sprintf("recoveries under hold %q", hold)]++
	// The majority goes on, but not until it gives the survivors up.
	for range w.rng.IntN(8) {
		if w.rng.IntN(2) == 0 {
			w.beginSomething()
		}
		w.turn(time.Second)
		w.tryRecovery(d)
	}
	d.last = model.Report{State: w.state, View: w.view}
	for _, n := range w.nodes {
		if n.cut = false; !n.gone && !slices.Contains(d.survivors, n) {
			w.powerOff(n)
			n.wakes, n.gone, n.destroyed = time.Time{}, true, true
		}
	}
	w.noteFault("majorities destroyed")
	w.await("the recovery", func() bool { return w.tryRecovery(d) })
	if w.doc.NodeSettings != nil {
		w.setSettings(nil) // neverPromote may be set on the only survivor
	}
	w.settle()
}

// beginSomething starts work that the loss of the majority interrupts.
func (w *world) beginSomething() {
	choices := []func(){w.publishRestart, func() { w.request(model.Request{Kind: model.RequestSwitchover}) }}
	if w.hasRotations() {
		choices = append(choices, w.rotateKeys, w.rotateClusterKey, w.publishPackage, func() { w.rotatePassword(w.primary()) },
			func() { w.request(model.Request{Kind: model.RequestRotateCA}) })
	}
	choices[w.rng.IntN(len(choices))]()
}

// partitionSurvivors isolates a minority of the voters. It returns nil if there is none.
func (w *world) partitionSurvivors() *disaster {
	w.await("a leader", func() bool { return w.leader != nil })
	d := &disaster{onNode: w.rng.IntN(2) == 0, state: w.state, heard: w.now}
	d.voters = slices.DeleteFunc(slices.Sorted(maps.Keys(w.raft)), func(id model.NodeID) bool { return w.raft[id] != model.Voter })
	if len(d.voters) < 3 {
		return nil
	}
	size := 1 + w.rng.IntN((len(d.voters)-1)/2)
	if d.onNode { // the others would be reset
		size = 1
	}
	for _, i := range w.rng.Perm(len(d.voters))[:size] {
		n := w.byID(d.voters[i])
		w.log("%s is partitioned, and will survive", n.name)
		n.cut, n.cutAt, d.survivors = true, w.now, append(d.survivors, n)
	}
	w.noteFault("cuts")
	return d
}

// tryRecovery runs `ferryman recover --yes` with random consents, and reports whether it has
// rebuilt the cluster.
func (w *world) tryRecovery(d *disaster) bool {
	p := &recovery.Proposal{State: d.state, Voters: d.voters, OnNode: d.onNode}
	for _, n := range d.survivors {
		p.Survivors = append(p.Survivors, recovery.Survivor{ID: n.id, Name: n.name, HasDatabase: true})
	}
	e, running := recovery.Evidence{Proposal: p}, ""
	for _, n := range w.nodes {
		if !n.alive || n.gone {
			continue
		} else if !slices.Contains(d.survivors, n) {
			running = n.name
		}
		if w.rng.IntN(4) == 0 { // it answers a roll call only now and then
			if e.Signs = append(e.Signs, recovery.RenewsHeartbeat(n.name)); running == n.name {
				d.heard = w.now
			}
		}
	}
	p.Silent = w.now.Sub(d.heard)
	consent := model.ConsentTo(slices.DeleteFunc(model.CostKinds(), func(model.CostKind) bool { return w.rng.IntN(2) == 0 })...)
	verdict := recovery.Judge(e)
	if !verdict.Stands() || judge.CheckConsent(consent, verdict.Costs) != nil {
		w.counts["recoveries refused"]++
		return false
	}
	if running != "" {
		w.violated("I1", "a recovery is admitted while %s shows life", running)
	}
	lost := w.acked
	for _, n := range d.survivors {
		lost = missing(lost, n.db.durableLog())
	}
	if len(lost) > 0 && !consent.Covers(model.CostLostWrites) {
		w.violated("I2", "a recovery loses %d acknowledged writes, and nobody has accepted a loss", len(lost))
	}
	w.counts["writes lost in a recovery"] += len(lost)
	w.acked = missing(w.acked, lost)
	w.rebuild(d, p.FindMissed(d.last))
	return true
}

// rebuild replaces the state and the Raft group, and restarts the agent that has done so.
func (w *world) rebuild(d *disaster, missed recovery.Missed) {
	first := d.survivors[0]
	r := state.Recovery{Node: first.id, By: "an operator", At: w.now, Missed: missed, ClusterKey: w.newSecret()}
	w.raft = map[model.NodeID]model.Suffrage{}
	for _, n := range d.survivors {
		r.Keep, w.raft[n.id] = append(r.Keep, n.id), model.Nonvoter
	}
	w.raft[first.id] = model.Voter
	store := state.NewStore(slog.New(slog.DiscardHandler), func(err error) { panic(err) })
	raw, err := json.Marshal(state.Backup{Format: d.state.Format, Index: 1, Term: 1, At: w.now, State: d.state})
	if err == nil {
		err = store.Restore(raw)
	}
	if err == nil {
		err = store.Recover(r)
	}
	if err != nil {
		w.violated("I8", "the recovery fails: %v", err)
	}
	w.log("%s rebuilds the cluster, and repeats %+v", first.name, missed)
	w.state, _ = store.State()
	w.highest, w.leader, w.proposing, w.asks = 0, nil, false, nil // the desired state is fetched again
	w.killAgent(first)
	w.start(first)
}
