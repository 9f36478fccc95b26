package reconcile_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"ferryman/model"
)

// diskModel is the state of a world in which a crashed database loses its unsaved writes.
type diskModel struct {
	disks   bool
	resyncs bool // a diverged replica does a full resync by itself
	fate    *rand.Rand
	damaged map[int]bool      // writes that a fault has destroyed on at least one node
	once    []int             // every write that was ever acknowledged
	gone    []*discardedWrite // the writes that replicas discarded in a full resync
	missed  map[string]int    // by node name, the write count at its latest data-loss event
}

// storage is the on-disk state of a database.
type storage struct {
	saved        savedData
	torn         bool         // the next start loads only what was saved
	loads        time.Time    // when loading ends
	work         int          // the loading progress
	refuses      bool         // the disk is full, so writes fail
	full         bool         // the disk stays full while this node is the primary
	place        model.Place  // the position that the agent last saw
	before       *model.Place // the last position that it saw in the previous history
	earlier      []model.Place
	visibleSince time.Time // since when the leader can read its position, or zero
	atDecision   int       // the length of its log at the leader's last decision
}

type savedData struct {
	initialised bool
	log         []int
	history     string
	past        map[string]int
}

func (w *world) makeDisks(seed uint64) {
	w.fate = rand.New(rand.NewPCG(seed, 2))
	w.disks = w.fate.IntN(3) == 0 && !w.hasTiers()
	w.damaged = map[int]bool{}
	w.resyncs, w.missed = seed%8 < 4, map[string]int{}
}

// chance is true once in n times, in a world with disks.
func (w *world) chance(n int) bool { return w.disks && w.faults && w.fate.IntN(n) == 0 }

func (w *world) span(d time.Duration) time.Duration {
	return time.Duration(w.fate.Int64N(int64(d)))
}

func (w *world) loading(n *simNode) bool { return n.db.running && w.now.Before(n.db.loads) }

// save writes the database's current data to its disk.
func (n *simNode) save() {
	d := &n.db
	d.saved = savedData{d.initialised, slices.Clone(d.log), d.history, d.past}
}

// loseUnsaved may make a crashing database lose its unsaved writes. It never wipes the only node
// that has the data, because no cluster could survive that.
func (w *world) loseUnsaved(n *simNode) {
	d := &n.db
	if !w.disks || !d.running || !d.initialised || w.fate.IntN(3) == 0 {
		return
	}
	if !d.saved.initialised && !w.hasOtherCopy(n) {
		n.save()
	}
	d.torn = true
	w.noteDestroyed(missing(d.log, d.saved.log))
	if w.kind == kindStops {
		w.revertToSaved(n) // this engine reports its position while it is stopped
	}
}

// revertToSaved discards the writes that the last crash lost.
func (w *world) revertToSaved(n *simNode) {
	d := &n.db
	if d.torn {
		if len(d.saved.log) < len(d.log) {
			w.counts["databases that came back older"]++
			w.log("%s restarts with %d of %d writes", n.name, len(d.saved.log), len(d.log))
		}
		if d.initialised && !d.saved.initialised {
			w.counts["databases that came back empty"]++
		}
		d.initialised, d.log, d.history, d.past, d.diverged = d.saved.initialised, slices.Clone(d.saved.log), d.saved.history, d.saved.past, false
		d.torn = false
	}
}

// loadData begins loading the data after a start.
func (w *world) loadData(n *simNode) {
	d := &n.db
	w.revertToSaved(n)
	if d.initialised && w.chance(4) {
		w.counts["databases that loaded for long"]++
		d.loads = w.now.Add(w.span(40 * time.Second))
		w.log("%s loads its data until %s", n.name, d.loads.Format("15:04:05"))
	}
}

// recordPosition records the position that a running agent sees.
func (w *world) recordPosition(n *simNode) {
	d := &n.db
	if !n.alive || !n.agent || n.paused || !w.hasObserved(n) || !d.running || d.hung || w.loading(n) || d.history == "" {
		return
	}
	if last := d.place; last.History != "" && last.History != d.history {
		if d.before != nil {
			d.earlier = append([]model.Place{*d.before}, d.earlier[:min(len(d.earlier), 3)]...)
		}
		d.before = &last
	}
	d.place = model.Place{History: d.history, Position: uint64(len(d.log))}
}

// reportsPosition reports whether n's agent can read the position of its database now.
func (w *world) reportsPosition(n *simNode) bool {
	d := &n.db
	if !w.hasObserved(n) {
		return false
	}
	return d.running && !d.hung && !w.loading(n) || w.kind == kindStops && !d.running && d.initialised && !d.positionUnknown
}

// runDisks records what each agent can see of its data, and occasionally saves the data.
func (w *world) runDisks() {
	for _, n := range w.nodes {
		w.recordPosition(n)
		d := &n.db
		if up := n.up() && w.leader != nil && w.linked(w.leader, n) && w.reportsPosition(n); !up {
			d.visibleSince = time.Time{}
		} else if d.visibleSince.IsZero() {
			d.visibleSince = w.now
		}
		if d.full && n.id != w.state.Primary.Node {
			d.full, d.refuses = false, false
		}
		if !w.disks || !n.alive || !d.running || w.loading(n) {
			continue
		}
		if w.fate.IntN(12) == 0 {
			n.save()
		}
	}
}

func (w *world) fillDisk(n *simNode) {
	if d := &n.db; d.running && !w.loading(n) && !d.refuses {
		w.counts["full disks"]++
		d.refuses = true
		w.until(w.upTo(90*time.Second), func() { d.refuses = d.full })
	}
}

// blackoutExceptReplica partitions one replica for longer than the planner waits for it, and cuts
// the power of all other hosts.
func (w *world) blackoutExceptReplica() {
	for _, r := range w.nodes {
		if r.gone || !r.alive || !r.db.streaming {
			continue
		}
		w.log("%s is partitioned, and all other hosts lose power", r.name)
		w.counts["blackouts of all but one"]++
		w.lastTrouble, r.cut, w.leader = w.now, true, nil
		for _, n := range w.nodes {
			if n == r || n.gone || !n.alive {
				continue
			}
			if n.db.initialised && !n.db.saved.initialised {
				n.save()
			}
			w.powerOff(n)
			n.wakes = w.now.Add(time.Second + w.upTo(4*time.Second))
		}
		w.until(10*time.Second+w.upTo(20*time.Second), func() { r.cut = false })
		return
	}
}

// healDisks frees space on all disks. The primary's disk is left full if automatic failover can
// replace that primary.
func (w *world) healDisks() {
	l := w.state.Primary.Lease
	for _, n := range w.nodes {
		d := &n.db
		d.full = w.disks && l != nil && l.Enforced && w.doc.Database.Failover.Mode != model.FailoverManual && n.id == w.state.Primary.Node && w.doc.Nodes >= 3 && w.fate.IntN(3) == 0
		d.refuses = d.full
	}
}

// until schedules an action for the first turn after d.
func (w *world) until(d time.Duration, do func()) {
	w.endsAt = append(w.endsAt, timer{w.now.Add(d), do})
}

type timer struct {
	at time.Time
	do func()
}

func (w *world) runTimers() {
	w.endsAt = slices.DeleteFunc(w.endsAt, func(e timer) bool {
		over := !w.now.Before(e.at)
		if over {
			e.do()
		}
		return over
	})
}

// blackout cuts the power of all hosts. They return in any order.
func (w *world) blackout() {
	w.log("all hosts lose their power")
	w.counts["blackouts"]++
	w.lastTrouble = w.now
	for _, n := range w.nodes {
		if n.gone || !n.alive {
			continue
		}
		if n.db.initialised && !n.db.saved.initialised {
			n.save()
		}
		w.powerOff(n)
		n.wakes = w.now.Add(time.Second + w.upTo(12*time.Second))
	}
	w.leader = nil
}

// holds reports whether the data includes the given position of history, even if a newer history
// has begun since.
func (d *database) holds(history string, position uint64) bool {
	if d.history == history {
		return uint64(len(d.log)) >= position
	}
	end, ok := d.past[history]
	return ok && uint64(end) >= position && uint64(len(d.log)) >= position
}

// next begins a new history and records where the previous one ended.
func (d *database) next(history string) {
	past := map[string]int{}
	maps.Copy(past, d.past)
	if d.history != "" {
		past[d.history] = len(d.log)
	}
	d.history, d.past = history, past
}

// showDisk adds loading and a full disk to a status.
func (w *world) showDisk(n *simNode, in *model.Instance) {
	d := &n.db
	if w.loading(n) {
		d.work++
		in.Healthy, in.Streaming, in.History, in.Position, in.Reason = false, false, "", 0, "loads its data"
		in.Work = &model.Work{What: "loads its data", Done: model.Bytes(d.work)}
	}
	if d.running && d.refuses {
		in.Healthy, in.Refuses, in.Reason = false, "the disk is full", fmt.Sprintf("refuses writes: %s", "the disk is full")
	}
}

// discardedWrite is the first acknowledged write that a replica discarded in a resynchronization.
type discardedWrite struct {
	node  *simNode
	first int
	boot  int  // the boot ID of the agent that saw the loss
	heard bool // a leader could have seen the loss before the node was removed
}

// noteResync records the acknowledged writes that a replica discards in a resynchronization, if its
// agent has seen them.
func (w *world) noteResync(n, src *simNode) {
	if n.db.place.History != n.db.history {
		return
	}
	for _, id := range missing(n.db.log, src.db.log) {
		seen := uint64(slices.Index(n.db.log, id)) < n.db.place.Position
		if _, acked := slices.BinarySearch(w.once, id); acked && seen {
			w.log("%s discards acknowledged write %d and all later ones", n.name, id)
			w.counts["copies that replaced acknowledged writes"]++
			w.gone = append(w.gone, &discardedWrite{node: n, first: id, boot: n.bootID})
			return
		}
	}
}

// noteReport records that the leader has received a status of n, in which it could see the writes
// that n has discarded.
func (w *world) noteReport(n *simNode) {
	steady := !n.db.visibleSince.IsZero() && w.now.Sub(n.db.visibleSince) >= 4*time.Second
	for _, g := range w.gone {
		g.heard = g.heard || g.node == n && g.boot == n.bootID && steady
	}
}

// noteLossEvent records the nodes that a data-loss event names.
func (w *world) noteLossEvent(e model.Event) {
	if !e.Bad || !strings.Contains(e.Text, "MISSING") {
		return
	}
	w.counts["losses told"]++
	for _, n := range w.nodes {
		if strings.Contains(e.Text, n.name+" ") {
			w.missed[n.name] = w.writes
		}
	}
}

// checkLossesReported checks that an event has reported each data loss that was visible to the
// leader.
func (w *world) checkLossesReported() {
	for _, g := range w.gone {
		if g.heard && w.missed[g.node.name] < g.first {
			w.violated("I2", "%s discarded acknowledged write %d, and no event reported it", g.node.name, g.first)
		}
	}
}
