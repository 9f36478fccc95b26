package reconcile_test

import (
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman/model"
)

// Once faults have ended, the operator acts only on waits that ask for it. Each such wait must be
// justified by what has really happened.

// operatorState is what the operator remembers.
type operatorState struct {
	askedSince time.Time // when the planner began to ask for consent to a failover
	askedLast  time.Time
	halts      map[model.Part]int
	recovered  bool // the cluster has converged since the random faults
}

// consentDelay keeps the operator from answering a wait that would end by itself.
const consentDelay = 90 * time.Second

// request makes a request as the operator, and reports whether it was accepted.
func (w *world) request(r model.Request) bool {
	r.By = "an operator"
	accepted := w.leader != nil && w.ask(r)
	if accepted {
		w.counts["requests"]++
	}
	return accepted
}

// answerWaits does what the planner's current waits ask of the operator.
func (w *world) answerWaits() {
	if w.leader == nil || w.decided.Before(w.now) || len(w.asks) > 0 {
		return
	}
	switch w.kind {
	case kindGroups:
		w.fixLayout()
	case kindRoles:
		w.fixHosts()
	}
	w.rescueRestore()
	w.answerFailoverWait()
	for _, x := range w.decision.Waits {
		switch {
		case w.hasMajors && w.answerMajorWait(x), w.answerHostWait(x):
			return
		case x.Code == "paused":
			w.request(model.Request{Kind: model.RequestResume})
		case x.Code == "frozen":
			w.request(model.Request{Kind: model.RequestUnfreeze})
		case x.Code == "unmanaged":
			w.resumeManagement()
		case x.Code == "halted":
			w.answerHalt()
			return
		case x.Code == "bake" && w.primary() != nil && w.bad[w.primary().db.selected.Version] != "":
			// Without a working primary the canary cannot replicate, so its bake never finishes
			// unless an operator continues the rollout. Nor can a destroyed canary be replaced.
			part := w.state.Rollout.Part(model.PartDatabase)
			destroyed := len(part.Carried) > 0 && w.byID(part.Carried[0].Node).destroyed
			if !part.Continue && (destroyed || strings.Contains(x.Reason, "not replicating")) {
				w.request(model.Request{Kind: model.RequestContinue})
			}
		case x.Code == "bake" && strings.Contains(x.Reason, "the disk is full") && !w.hasSoundReplica():
			// Only the rollout can provide a replica that takes over from the canary.
			w.request(model.Request{Kind: model.RequestContinue})
		case x.Code == "switchover-candidate" && strings.Contains(x.Reason, "switchovers were aborted"):
			if replicas := w.replicas(); len(replicas) > 0 {
				w.request(model.Request{Kind: model.RequestSwitchover, Node: replicas[w.rng.IntN(len(replicas))].name})
			}
		case x.Code == "flapping" && strings.Contains(x.Reason, "`ferryman failover`"):
			w.request(model.Request{Kind: model.RequestFailover})
		case (x.Code == "first-commit" || x.Code == "writes-wait" && w.state.Restore.Open()) && w.doc.Nodes == 1 && w.sync > 0:
			w.doc.Nodes = 3 // commits need a replica
			w.publish()
		case x.Code == "foreign-data":
			w.moveAbandonedBootstrapAway(w.byID(x.Node))
		}
	}
}

func (w *world) hasSoundReplica() bool {
	return slices.ContainsFunc(w.replicas(), func(n *simNode) bool { return w.bad[n.db.selected.Version] == "" })
}

// answerHalt resumes a halted rollout. Injected faults can explain at most two halts of each
// rollout part: one when they hit the rollout or rollback, and one for the resulting quarantine. A
// third halt is a violation.
func (w *world) answerHalt() {
	for _, part := range model.Parts {
		pp := w.state.Rollout.Part(part)
		if pp.Status != model.PartHalted || w.state.Stale() {
			continue
		}
		if w.halts[part]++; w.halts[part] > 2 || w.recovered {
			w.violated("operator", "the rollout halts without a fault: %s%s", pp.Reason, w.describeWaits())
		}
		r := model.Request{Kind: model.RequestContinue}
		if q, ok := w.state.Quarantined[pp.To.Release.Digest()]; ok {
			r = model.Request{Kind: model.RequestLift, Release: q.Key}
		}
		w.counts["halts answered"]++
		if !w.request(r) {
			w.violated("operator", "a halted rollout refuses %s", r.Kind)
		}
		return
	}
}

var namedCandidate = regexp.MustCompile(`(n\d+) has diverged|ferryman failover (n\d+)`)

// answerFailoverWait accepts data loss if the planner keeps asking for that.
func (w *world) answerFailoverWait() {
	i := slices.IndexFunc(w.decision.Waits, func(x model.Wait) bool {
		return x.Rule == model.RulePrimary && strings.Contains(x.Reason, "--primary-is-dead")
	})
	if i < 0 {
		return
	}
	if w.now.Sub(w.askedLast) > consentDelay/3 { // a repeated survey interrupts the wait briefly
		w.askedSince = w.now
	}
	w.askedLast = w.now
	if w.now.Sub(w.askedSince) < consentDelay || !w.isDead(w.primary()) {
		return
	}
	if !w.mayNeedConsent() {
		w.violated("operator", "no data were destroyed, but a failover needs consent:%s", w.describeWaits())
	}
	r := model.Request{Kind: model.RequestFailover, Dead: true}
	if m := namedCandidate.FindStringSubmatch(w.decision.Waits[i].Reason); m != nil {
		if f := w.state.Failover; m[2] != "" || f != nil && f.By != "" {
			r.Node = m[1] + m[2]
		}
	}
	w.askedSince = w.now
	w.request(r)
}

// mayNeedConsent reports whether a failover may legitimately need an operator to accept data loss.
// That is so if data were destroyed, cannot be started, or have diverged through an earlier loss or
// an unrecorded promotion. Otherwise a failover can find the node that has every write.
func (w *world) mayNeedConsent() bool {
	p, givenUp := w.primary(), missing(w.once, w.acked)
	// In an older state format, Apply must refuse whatever older agents would refuse.
	refusedByOldAgents := w.state.Format < model.FormatOperations && p.db.history != w.state.Primary.History
	return len(w.damaged) > 0 || refusedByOldAgents || w.bad[p.db.selected.Version] != "" || w.state.IsSuperseded(p.id) ||
		slices.ContainsFunc(w.nodes, func(n *simNode) bool {
			unrecorded := n != p && n.db.began != "" && w.state.Order(n.db.history) == 0
			return n.destroyed || unrecorded || countHeld(givenUp, n.db.log) > 0
		})
}

func (w *world) describeWaits() (text string) {
	for _, x := range w.decision.Waits {
		text += "\n    " + string(x.Rule) + " " + x.Code + ": " + x.Reason
	}
	return text
}
