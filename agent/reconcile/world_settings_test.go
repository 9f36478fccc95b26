package reconcile_test

import (
	"math/rand/v2"
	"slices"
	"time"

	"ferryman/agent/state"
	"ferryman/agent/state/proof"
	"ferryman/model"
)

// settingsModel is the part of a world that has state formats, node settings and a synchronous set.
type settingsModel struct {
	dice      *rand.Rand // separate, so that these draws do not shift the others
	format    uint32     // of the agents that the cluster starts with
	upgradeAt time.Time  // when all agents support the newest format
	eventful  bool       // settings change, logins are refused and promotions are slow
	namedSync bool       // durability is required, and the primary counts replicas by name
	byDefault bool       // the servers leave synchronous replication to the default durability

	zoneCycle string // with the default durability, the zones of successive hosts

	ruledOutAt map[uint64][]model.NodeID // by step ID, as of the step's commit
}

func (w *world) chooseSettings(seed uint64) {
	w.dice, w.format = rand.New(rand.NewPCG(seed, 15)), state.Format
	w.ruledOutAt = map[uint64][]model.NodeID{}
	if w.dice.IntN(4) == 0 && !w.hasMajors {
		w.format = model.OldestFormat
		w.dice.Uint32N(3) // the saved regressions depend on the sequence of draws
		w.upgradeAt = begin.Add(w.roll(4 * time.Minute))
	}
	if w.kind == kindRoles {
		w.format, w.upgradeAt = state.Format, time.Time{}
		return
	}
	if w.kind == kindGroups {
		return
	}
	w.eventful = w.dice.IntN(2) == 0
	if !w.auto && w.eventful {
		w.sync = w.dice.IntN(2)
	}
	w.namedSync = w.eventful && w.sync > 0 && !w.volatile
	w.byDefault = w.auto && w.sync == 0 && w.kind == kindStops && rand.NewPCG(seed, 71).Uint64()%4 > 0
	if w.byDefault {
		w.zoneCycle = []string{"", "aab", "aba", "abc"}[rand.NewPCG(seed, 72).Uint64()%4]
	}
}

// zonesUnsettled returns why the loss of the primary's zone could lose acknowledged writes although
// another zone has a replica, or "".
func (w *world) zonesUnsettled() string {
	p := w.primary()
	if !w.byDefault || !slices.ContainsFunc(w.replicas(), func(n *simNode) bool { return n.zone != p.zone }) {
		return ""
	}
	for _, n := range w.replicas() {
		if n.zone == p.zone && w.confirms(p, n) {
			return n.name + " confirms commits in the primary's zone"
		}
	}
	w.counts["settled with commits in another zone"]++
	return ""
}

func (w *world) roll(limit time.Duration) time.Duration {
	return time.Duration(w.dice.Int64N(int64(limit)))
}

// formatOf returns the newest state format that n's agent supports. Until the agents are upgraded,
// each node supports one format more than the previous node, up to the current format.
func (w *world) formatOf(n *simNode) uint32 {
	if !w.now.Before(w.upgradeAt) {
		return state.Format
	}
	return min(state.Format, w.format+uint32(slices.Index(w.nodes, n)))
}

// changeSettings restricts one node and gives another a priority.
func (w *world) changeSettings() {
	choices := []model.NodeSettings{
		{}, {NeverPromote: true}, {NeverSynchronous: true}, {ApplyDelay: model.Duration(time.Hour)},
	}
	settings := map[string]model.NodeSettings{}
	settings[w.nodes[w.rng.IntN(len(w.nodes))].name] = model.NodeSettings{FailoverPriority: 1}
	settings[w.nodes[w.rng.IntN(len(w.nodes))].name] = choices[w.rng.IntN(len(choices))]
	w.setSettings(settings)
}

func (w *world) setSettings(settings map[string]model.NodeSettings) {
	w.log("node settings are %+v", settings)
	w.counts["settings changed"]++
	w.doc.NodeSettings = settings
	w.publish()
}

// changeCollation gives a replica another collation library for a while.
func (w *world) changeCollation(n *simNode) {
	if w.kind == kindStops && n != w.primary() && w.state.Switchover == nil && w.state.Failover == nil {
		w.noteFault("collations changed")
		n.db.incompatible = w.now.Add(6 * w.faultDuration())
	}
}

// confirms reports whether the primary counts a replica's confirmation.
func (w *world) confirms(primary, replica *simNode) bool {
	return !w.namedSync && !w.byDefault || slices.Contains(primary.db.syncOf, replica.address())
}

// ruledOut returns the members whose writes a failover may ignore: asynchronous replicas that are
// never promoted, and members whose data a restore has superseded. A write that reached only those
// members may be lost.
func ruledOut(s model.State) (ids []model.NodeID) {
	for id := range s.Members {
		asynchronous := proof.RequiredAnswers(s) == 0 || !slices.Contains(proof.Holders(s), id)
		if !s.Settings(id).Promotable() && asynchronous || s.IsSuperseded(id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// recordRuledOut stores the result of ruledOut for each step just committed. A running promotion
// cannot be cancelled, so it is checked against the settings at its commit. Members ruled out just
// before the commit are included, because committing a promotion widens the synchronous set.
func (w *world) recordRuledOut(before model.State) {
	for id := before.LastStep + 1; id <= w.state.LastStep; id++ {
		w.ruledOutAt[id], w.decidedAt[id] = append(ruledOut(before), ruledOut(w.state)...), w.decided
	}
}

// checkSettings checks a commit against the node settings and the state format.
func (w *world) checkSettings(before model.State) {
	s := w.state
	moved := before.Primary.Epoch > 0 && s.Primary.Node != before.Primary.Node
	undoes := before.Major.In(model.MajorUndoing, model.MajorUndone) && s.Major.Phase != before.Major.Phase
	if moved && !undoes && before.Unmanaged == nil && !before.Settings(s.Primary.Node).Promotable() {
		w.violated("settings", "%s is never promoted, and became the primary", s.Primary.Node)
	}
	if f := before.Failover; moved && f != nil && f.To == "" && w.decided.Equal(w.now) {
		if svc, _ := w.view.Nodes[s.Primary.Node].Status.Service(s.Primary.Slot); svc.Instance.Incompatible != "" {
			w.violated("settings", "%s has another collation version, and became the primary", s.Primary.Node)
		}
	}
	if len(s.Asynchronous) > len(before.Asynchronous) {
		w.counts["members out of the synchronous set"]++
	}
	if s.Format > before.Format && before.Format > 0 {
		w.counts["formats raised"]++
	}
}
