package reconcile_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/model"
)

// violation is a broken invariant (design, section 14).
type violation struct{ invariant, text string }

func (v violation) Error() string { return v.invariant + ": " + v.text }

func (w *world) violated(invariant, format string, args ...any) {
	v := violation{invariant, fmt.Sprintf(format, args...)}
	if slices.Contains(strings.Split(*worldIgnore, ","), invariant) {
		return
	}
	w.log("VIOLATED %v", v)
	panic(v)
}

// check checks the invariants that must hold after every turn.
func (w *world) check() {
	w.checkBackups()
	w.checkAncestry()
	var writable []string
	for _, n := range w.nodes {
		if n.alive && n.db.running && n.db.writable {
			writable = append(writable, n.name)
			if w.hasMajors && n.db.major != w.clusterMajor() {
				w.violated("major", "%s accepts writes with data of version %d", n.name, n.db.major)
			}
			if lost := missing(w.acked, n.db.log); len(lost) > 0 {
				w.violated("I2", "write %d was acknowledged and is not on the primary %s", lost[0], n.name)
			}
		}
	}
	if len(writable) > 1 {
		w.violated("I1", "%v accept writes at once", writable)
	}
	// An agent restart does not affect its database, so the two are counted separately.
	agents, databases := 0, 0
	for id, m := range w.state.Members {
		n := w.byID(id)
		if m.Want == model.WantLeaving || !n.alive {
			continue
		}
		if n.exiting {
			agents++
		}
		if n.db.stopped && !n.db.running || n.hasStoppedService() {
			databases++
		}
	}
	if max := w.maxUnavailable(); max < agents || max < databases {
		w.violated("I3", "%d agents and %d databases are down because of Ferryman, maxUnavailable is %d", agents, databases, max)
	}
	if a := w.state.Accepted; a != nil {
		if a.Document.Generation < w.highest {
			w.violated("I5", "generation %d came after %d", a.Document.Generation, w.highest)
		}
		w.highest = a.Document.Generation
	}
	if w.kind == kindRoles {
		w.checkRoles()
		return
	}
	w.checkGroups()
}

// missing returns the write IDs that are in the slice all but not in log. Both must be sorted.
func missing(all, log []int) (lost []int) {
	i := 0
	for _, id := range all {
		for i < len(log) && log[i] < id {
			i++
		}
		if i == len(log) || log[i] != id {
			lost = append(lost, id)
		}
	}
	return lost
}

// endFaults repairs all faults, publishes working versions, and waits for convergence.
func (w *world) endFaults() {
	w.faults = false
	w.heal()
	w.healDisks()
	w.healBackups()
	w.healRoles()
	w.healMajors()
	w.publishStopped(false)
	if w.doc.NodeSettings != nil {
		w.setSettings(nil) // neverPromote may be set on the only node with the data
	}
	for _, n := range w.nodes {
		n.cut = false
		if !n.gone && (!n.alive || !n.agent) && n.wakes.IsZero() {
			n.wakes = w.now.Add(time.Second)
		}
	}
	if w.bad[w.doc.Database.Version] != "" {
		w.doc.Database.Version = w.version("2")
		w.publish()
	}
	if v := w.doc.Agent.Version; v == agentNeverStarts || v == agentCrashesLater {
		w.doc.Agent.Version = "5"
		w.publish()
	}
	w.liftDesiredReleases()
	w.settle()
	w.undoesOnce = false              // it would quarantine the desired release again
	if len(w.state.Quarantined) > 0 { // the last fault may have caused a quarantine during settle
		w.liftDesiredReleases()
		w.settle()
	}
	w.recovered = true
	w.restartAgents()
	w.drill()
	w.drillAgentStops()
	w.drillRecovery()
}

// liftDesiredReleases ends the quarantine of working releases that were blamed for a fault.
func (w *world) liftDesiredReleases() {
	for _, key := range []string{"demodb/" + w.doc.Database.Version, "ferryman/" + w.doc.Agent.Version} {
		w.ask(model.Request{Kind: model.RequestLift, Release: key, By: "an operator"})
	}
}

// settle runs the world until it has converged on the desired state.
func (w *world) settle() {
	why := ""
	turns, longest := 1500, 1500
	if w.auto {
		turns, longest = 3000, 700
	}
	for range turns {
		w.turn(time.Duration(300+w.rng.IntN(longest)) * time.Millisecond)
		w.promoteCluster()
		w.answerWaits()
		if why = w.unsettled(); why == "" {
			return
		}
	}
	w.violated("I8", "the cluster did not converge: %s%s", why, w.describeWaits())
}

// unsettled returns how the cluster differs from the desired state, or "".
func (w *world) unsettled() string {
	s := w.state
	if s.Rollout.Open() || s.Stale() {
		return "the rollout is open"
	}
	if s.Switchover != nil {
		return "a switchover is open"
	}
	if slices.ContainsFunc(s.Steps, func(st model.Step) bool { return st.Op == model.OpPromote && st.Open() }) {
		return "a promotion is open"
	}
	if why := cmp.Or(w.failoverUnsettled(), w.agentsUnsettled(), w.pendingRequest(), w.backupsUnsettled(),
		w.majorUnsettled(), w.hostsUnsettled(), w.templatesUnsettled(), w.rotationsUnsettled()); why != "" {
		return why
	}
	if len(s.Members) != w.doc.Nodes {
		return fmt.Sprintf("%d members, %d wanted", len(s.Members), w.doc.Nodes)
	}
	reverted := s.Rollout.Parts[model.PartDatabase].Status == model.PartReverted
	if w.kind == kindRoles {
		if why := w.unsettledRoles(reverted); why != "" {
			return why
		}
	}
	voters := 0
	for id := range s.Members {
		n := w.byID(id)
		if w.raft[id] == model.Voter {
			voters++
		}
		if w.kind == kindRoles {
			continue
		}
		if w.kind == kindGroups {
			if why := w.unsettledOn(n, reverted); why != "" {
				return why
			}
			continue
		}
		switch {
		case !n.up() || !n.db.running:
			return n.name + " does not run"
		case !reverted && n.db.launched.Version != w.doc.Database.Version:
			return n.name + " runs " + n.db.launched.Version
		case id == s.Primary.Node && !n.db.writable:
			return n.name + " is the primary and does not accept writes"
		case id == s.Primary.Node && n.db.refuses:
			return n.name + " is the primary and answers writes with errors"
		case id != s.Primary.Node && !n.db.streaming:
			return n.name + " does not stream"
		case n.hasPendingUpkeep():
			return n.name + " needs upkeep"
		}
	}
	if want := min(5, w.doc.Nodes-(w.doc.Nodes+1)%2); voters != want {
		return fmt.Sprintf("%d voters, %d wanted", voters, want)
	}
	running := len(w.hosts)
	for _, n := range w.nodes {
		if n.alive && !n.gone {
			running++
		}
	}
	if running != w.doc.Nodes {
		return fmt.Sprintf("%d hosts run, %d wanted", running, w.doc.Nodes)
	}
	return ""
}
