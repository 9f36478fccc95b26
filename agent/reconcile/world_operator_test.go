package reconcile_test

import (
	"errors"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/judge"
	"ferryman/model"
)

// Once faults have ended, the operator follows the remedies of the planner's waits, and nothing
// else. An action must be justified by what has really happened, or it could hide a cluster that
// fails to converge by itself.

// operatorState is what the operator remembers.
type operatorState struct {
	offers    map[offerKey]*offer
	halts     map[model.Part]int
	recovered bool // the cluster has converged since the random faults
}

// offerKey identifies one alternative in a wait's remedy.
type offerKey struct {
	rule   model.Rule
	code   string
	node   model.NodeID
	option model.Remedy
}

// offer records an alternative for as long as a wait keeps offering it.
type offer struct {
	since, last time.Time // when it was first and last offered
	checked     bool      // its request was judged
	noticed     time.Time // when the operator first saw it, or last followed it
	followed    int
}

const (
	// consentDelay keeps the operator from answering a wait that would end by itself.
	consentDelay = 90 * time.Second
	// offerGap is how long a wait may be interrupted, as by a repeated survey.
	offerGap = 30 * time.Second
	// maxFollowed is how often the operator follows a remedy before concluding that it does not
	// help.
	maxFollowed = 3
)

// request makes a request as the operator, and reports whether it was accepted.
func (w *world) request(r model.Request) bool {
	r.By = "an operator"
	accepted := w.leader != nil && w.ask(r)
	if accepted {
		w.counts["requests"]++
	}
	return accepted
}

func (w *world) offerOf(x model.Wait, option []model.Action) *offer {
	key := offerKey{x.Rule, x.Code, x.Node, model.NewRemedy(option...)}
	o := w.offers[key]
	if o == nil || w.now.Sub(o.last) > offerGap {
		o = &offer{since: w.now}
		w.offers[key] = o
	}
	o.last = w.now
	return o
}

// checkRemedies checks, also during faults, that a lasting wait advises no request that would be
// refused. A request that follows another action is checked only when the operator takes both.
func (w *world) checkRemedies() {
	for _, x := range w.decision.Waits {
		for _, option := range x.Remedy.Options() {
			o, a := w.offerOf(x, option), option[0]
			if o.checked || w.now.Sub(o.since) < offerGap || len(w.decision.Transitions) > 0 ||
				a.Kind != model.ActionRequest || a.Request.Node == model.AnyNode || a.Request.Kind == model.RequestManage {
				continue
			}
			o.checked = true
			if shown := w.shown(x, option); shown != nil {
				w.counts["remedies checked"]++
				w.requireAdmitted(x, shown[0].Request)
			}
		}
	}
}

// shown returns an alternative of a wait as the leader's report has it, which may add the consent
// to lose writes, or nil.
func (w *world) shown(x model.Wait, option []model.Action) []model.Action {
	for _, o := range judge.Waits(w.state, w.view, w.now, []model.Wait{x})[0].Remedy.Options() {
		if slices.EqualFunc(o, option, func(a, b model.Action) bool {
			if a.Request.Consent == b.Request.Consent.With(model.CostLostWrites) {
				a.Request.Consent = b.Request.Consent
			}
			return a == b
		}) {
			return o
		}
	}
	return nil
}

func (w *world) requireAdmitted(x model.Wait, r model.Request) {
	r.By, r.Epoch = "an operator", w.state.Primary.Epoch // as a command sends it
	err := judge.Request(w.state, w.view, w.now, r).Err()
	// If the newest backup is damaged, only the operator can choose which one to restore.
	needsChoice := r.Kind == model.RequestRestore && r.Restore.Backup == "" && errors.Is(err, model.ErrInvalid)
	if err != nil && !needsChoice {
		w.violated("remedy", "wait %s advises a request that is refused (%v): %s", x.Code, err, x.Reason)
	}
}

// answerWaits follows the first remedy that is due and justified.
func (w *world) answerWaits() {
	if w.leader == nil || w.decided.Before(w.now) || len(w.asks) > 0 {
		return
	}
	if w.kind == kindGroups {
		w.fixLayout()
	}
	for _, x := range w.decision.Waits {
		for _, option := range x.Remedy.Options() {
			if w.follow(x, option) {
				return
			}
		}
	}
}

// follow takes the actions of one alternative if it is due and justified, and reports whether it
// did.
func (w *world) follow(x model.Wait, option []model.Action) bool {
	o := w.offerOf(x, option)
	if o.noticed.IsZero() {
		o.noticed = w.now
	}
	// All repairs were made when the faults ended, and a forced failover checks its own condition.
	actions := slices.DeleteFunc(slices.Clone(option), func(a model.Action) bool {
		return slices.Contains([]model.ActionKind{model.ActionRepair, model.ActionStop, model.ActionOther}, a.Kind)
	})
	if len(actions) != 1 || len(w.decision.Transitions) > 0 {
		return false
	}
	a := actions[0]
	if (o.followed > 0 || mayEndByItself(a)) && w.now.Sub(o.noticed) < consentDelay || !w.justifies(a) {
		return false
	}
	shown := w.shown(x, option)
	if shown == nil {
		return false
	}
	a = shown[slices.Index(option, a)]
	if o.followed == maxFollowed {
		w.violated("remedy", "the remedy %q of wait %s does not help:%s", a, x.Code, w.describeWaits())
	}
	w.log("an operator follows wait %s: %s", x.Code, a)
	w.counts["remedies followed"]++
	switch a.Kind {
	case model.ActionRequest:
		w.send(x, a.Request, o.followed > 0)
	case model.ActionMoveData:
		w.discardData(w.byID(x.Node))
	case model.ActionAddNode:
		if w.kind == kindGroups {
			w.start(w.host())
		} else {
			w.setHostCount(len(w.state.Members) + 1)
		}
	case model.ActionPublish:
		w.publishRemedy(a.Key)
	}
	o.noticed = w.now
	o.followed++
	return true
}

// mayEndByItself reports whether a wait that offers a deserves some patience.
func mayEndByItself(a model.Action) bool {
	return a.Kind == model.ActionAddNode || a.Key == "nodes" || slices.Contains([]model.RequestKind{
		model.RequestFailover, model.RequestCancelRestore, model.RequestLeave}, a.Request.Kind)
}

// justifies reports whether the operator has a reason to take a.
func (w *world) justifies(a model.Action) bool {
	s := &w.state
	switch a.Kind {
	case model.ActionRequest:
		return w.justifiesRequest(a.Request)
	case model.ActionMoveData:
		return w.abandonedBootstrap(a.Node)
	case model.ActionAddNode: // the hosts that were created offer the wrong roles
		return len(w.hosts) == 0 && (w.kind == kindRoles || w.kind == kindGroups && w.hasMisplacedHosts())
	case model.ActionPublish:
	default:
		return false
	}
	switch mgm := w.doc.Database.Roles[tierManagement]; a.Key {
	case "", "database.version":
		return w.hasMajors && (w.line < w.clusterMajor() || w.line > w.clusterMajor() && w.runsBadVersion() && !s.Major.BlocksWrites())
	case "nodes":
		needsCommits := s.Rollout.Open() || s.Restore.Open()
		return w.kind == kindRoles && len(w.hosts) == 0 || w.doc.Nodes == 1 && w.sync > 0 && needsCommits
	case "database.roles." + tierManagement + ".count":
		return mgm.Count == 1
	case "database.roles." + tierManagement + ".allowColocation":
		return s.Topology != nil && !mgm.AllowColocation
	}
	return false
}

func (w *world) justifiesRequest(r model.Request) bool {
	s := &w.state
	m, _ := s.Member(r.Node)
	switch r.Kind {
	case model.RequestResume, model.RequestUnfreeze, model.RequestReleaseReserve:
		return true
	case model.RequestManage:
		return w.mayResume()
	case model.RequestLift:
		return !s.Stale()
	case model.RequestContinue:
		// A canary's bake cannot finish beside a version that does not work.
		awaitsApproval := s.Major.In(model.MajorRehearsed) && s.Major.Approved.IsZero()
		return !s.Stale() && (w.haltedPart() != "" || awaitsApproval || w.canaryIsStuck())
	case model.RequestContinueHosts:
		return r.Turn.AcceptOutage || s.HostsHalt != nil
	case model.RequestCancelTurn:
		return s.Turns[m.ID].Failure != ""
	case model.RequestSwitchover:
		return r.Node == "" && s.Members[s.Primary.Node].Want == model.WantLeaving
	case model.RequestFailover:
		return !r.AcceptLoss && (r == model.Request{Kind: r.Kind} || w.isDead(w.primary()))
	case model.RequestReinit, model.RequestRestart: // repair gives up on such services
		return w.kind == kindRoles && len(s.NodeRequests) == 0 && (r.Node != "" || !s.Rollout.Open())
	case model.RequestLeave:
		if r.Consent.Covers(model.CostBlockedCommits) { // the operator has asked for a single node
			return m.KeptForCommits && w.doc.Nodes == 1
		}
		// While the first tier is down, Ferryman cannot learn the groups.
		return w.kind == kindGroups && m.ID != "" && w.byID(m.ID).gone && w.selectsBadVersion()
	case model.RequestUndoMajor:
		return w.undoesOnce
	case model.RequestRestore:
		return w.needsRestore()
	case model.RequestCancelRestore:
		return s.Restore.In(model.RestorePreparing) && s.Restore.Pinned != ""
	}
	return false
}

// send completes the request of a remedy with what is left to the operator, and sends it.
func (w *world) send(x model.Wait, r model.Request, again bool) {
	switch part := w.haltedPart(); {
	case r.Kind == model.RequestManage:
		w.resumeManagement()
		return
	case r.Kind == model.RequestRestore:
		w.chooseBackup(&r)
	case r.Kind == model.RequestReleaseReserve && w.undoesOnce:
		w.undoesOnce = !w.request(model.Request{Kind: model.RequestUndoMajor})
		return
	case r.Kind == model.RequestUndoMajor:
		w.undoesOnce = false
	case r.Kind == model.RequestFailover && (r.Dead || r.Node != "") && !w.mayNeedConsent() && (w.state.Failover == nil || !w.state.Failover.KeepsWrites):
		w.violated("operator", "no data were destroyed, but a failover needs consent:%s", w.describeWaits())
	case r.Node == model.AnyNode: // name one only if Ferryman's own choice was not enough
		if r.Node = ""; again {
			r.Node = w.mostAdvancedReplica()
		}
	case part != "" && (r.Kind == model.RequestContinue || r.Kind == model.RequestLift):
		// Injected faults can explain at most two halts of each part: one when they hit the rollout
		// or rollback, and one for the resulting quarantine.
		if w.halts[part]++; w.halts[part] > 2 || w.recovered {
			w.violated("operator", "the rollout halts without a fault:%s", w.describeWaits())
		}
	}
	w.requireAdmitted(x, r)
	w.request(r)
}

// publishRemedy changes a key of the desired state to a value that can work.
func (w *world) publishRemedy(key string) {
	switch {
	case key == "" || key == "database.version":
		w.publishMajor(w.clusterMajor(), "2")
		return
	case key == "nodes" && w.kind == kindRoles:
		w.setHostCount(len(w.state.Members))
		return
	case key == "nodes":
		w.doc.Nodes = 3
	case strings.HasSuffix(key, ".count"):
		w.editRole(tierManagement, func(r *model.RoleSpec) { r.Count++ })
	default:
		w.editRole(tierManagement, func(r *model.RoleSpec) { r.AllowColocation = true })
	}
	w.publish()
}

func (w *world) haltedPart() model.Part {
	for _, part := range model.Parts {
		if w.state.Rollout.Part(part).Status == model.PartHalted {
			return part
		}
	}
	return ""
}

// canaryIsStuck reports whether a rollout's canary cannot become healthy before the rollout goes
// on: it has no working primary to replicate from, or its disk is full and no replica that could
// take over has a working version.
func (w *world) canaryIsStuck() bool {
	part := w.state.Rollout.Part(model.PartDatabase)
	if w.primary() == nil || part.Continue || len(part.Finished) == 0 {
		return false
	}
	isSound := func(n *simNode) bool { return w.bad[n.db.selected.Version] == "" }
	canary := w.byID(part.Finished[0].Node)
	return !isSound(w.primary()) && (canary.destroyed || !canary.db.streaming) ||
		canary.db.refuses && !slices.ContainsFunc(w.replicas(), isSound)
}

// selectsBadVersion reports whether a service is to run a version that does not work.
func (w *world) selectsBadVersion() bool {
	for _, v := range w.view.Nodes {
		if slices.ContainsFunc(v.Status.Services, func(s model.ServiceStatus) bool { return w.bad[s.Selected.Version] != "" }) {
			return true
		}
	}
	return false
}

func (w *world) mostAdvancedReplica() (name string) {
	most := -1
	for _, n := range w.replicas() {
		if n.up() && n.db.running && n.db.initialised && !w.state.IsSuperseded(n.id) && len(n.db.log) > most {
			name, most = n.name, len(n.db.log)
		}
	}
	return name
}

// mayNeedConsent reports whether a failover may legitimately need an operator to accept data loss.
// That is so if data were destroyed, cannot be started, or have diverged through an earlier loss or
// an unrecorded promotion. Otherwise a failover can find the node that has every write.
func (w *world) mayNeedConsent() bool {
	p, givenUp := w.primary(), missing(w.once, w.acked)
	return len(w.damaged) > 0 || w.bad[p.db.selected.Version] != "" || w.state.IsSuperseded(p.id) ||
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
