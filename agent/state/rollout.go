package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/model"
	"ferryman/upgrade"
)

// open starts a rollout to the desired state and moves the previous one, finished or not, to the
// history.
func (a *applier) open() {
	a.cancelMajor("a newer rollout has replaced it", false)
	if old := a.s.Rollout; old != nil {
		if old.Open() {
			for part, pp := range a.parts(model.PartOpen, model.PartReverting, model.PartHalted) {
				a.keepIrreversible(part, *pp)
				pp.Status = model.PartSuperseded
			}
			old.Ended = a.at
			a.event("rollout", model.EventRolloutSuperseded, "", 0, false,
				"the rollout of generation %d was superseded by a newer one", old.Generation)
		}
		a.s.Past = append(a.s.Past, *old)
	}
	r := &model.Rollout{
		Generation: a.s.Accepted.Document.Generation, Opened: a.at, Parts: map[model.Part]model.PartProgress{},
	}
	for _, p := range model.Parts {
		from, known := a.s.Complete[p]
		pp := model.PartProgress{
			Status: model.PartOpen, From: from, To: a.s.Desired(p), First: !known, Progress: a.at,
			FirstStep: a.s.LastStep + 1,
		}
		if q, bad := a.s.Quarantined[pp.To.Release.Digest()]; bad && !pp.To.Target.Equal(from.Target) {
			pp.Status = model.PartHalted
			pp.Reason = fmt.Sprintf("release %s was quarantined in generation %d (%s); "+
				"choose another version, or run `ferryman rollout lift %s`", q.Key, q.Generation, q.Reason, q.Key)
			a.event("rollout", model.EventRolloutHalted, "", 0, true,
				"the %s is halted: %s", partName(p), pp.Reason)
		}
		r.Parts[p] = pp
	}
	a.s.Rollout = r
	a.event("rollout", model.EventRolloutStarted, "", 0, false,
		"the rollout of generation %d started", r.Generation)
}

// opensAtOnce reports whether a new rollout may start without the planner. From FormatKeys on, an
// overtaken first rollout is left to the planner, which can see whether its services are running.
func (a *applier) opensAtOnce() bool {
	return a.s.Rollout.Supersedable() && !a.s.Major.BlocksWrites() &&
		(a.s.Format < model.FormatKeys || !a.s.Overtaken())
}

// keepIrreversible makes the target of a superseded part the last complete version if the primary
// has already written data that the previous version cannot read.
func (a *applier) keepIrreversible(part model.Part, pp model.PartProgress) {
	if part != model.PartDatabase || pp.Status == model.PartReverting || !a.s.Beyond(pp) {
		return
	}
	a.s.Complete = put(a.s.Complete, part, pp.To)
	delete(a.s.Previous, part)
	a.event("rollout", model.EventRolloutPartCompleted, "", 0, false,
		"the %s of generation %d is marked as complete, because a rollback from version %s is impossible",
		partName(part), a.s.Rollout.Generation, describe(pp.To.Target))
}

// reopenForAgent reopens the finished rollout for a node that joined or returned with a different
// agent version.
func (a *applier) reopenForAgent(node model.NodeID) error {
	complete, known := a.s.Complete[model.PartAgents]
	if !known || a.s.Rollout == nil || a.s.Rollout.Open() || a.s.Stale() {
		return refuse("cannot update the node's agent to the cluster's version until a rollout has " +
			"completed and no other is pending")
	}
	r, old := a.s.Rollout, *a.s.Rollout
	a.s.Past = append(a.s.Past, old)
	r.Opened, r.Ended, r.Passages, r.Parts = a.at, time.Time{}, nil, maps.Clone(old.Parts)
	part := model.PartProgress{
		Status: model.PartOpen, From: complete, To: complete, Progress: a.at, FirstStep: a.s.LastStep + 1,
	}
	if was := old.Parts[model.PartAgents]; !was.To.Target.Equal(complete.Target) {
		part.Status, part.To, part.Reason = model.PartReverting, was.To, was.Reason // it stays rolled back
	}
	r.Parts[model.PartAgents] = part
	a.event("rollout", model.EventRolloutStarted, node, 0, false,
		"%s runs a different agent version than the rest of the cluster; updating it to %s", a.name(node),
		describe(complete.Target))
	return nil
}

// supersede switches to the current desired state at a safe point: between node updates, and not
// during a rollback.
func (a *applier) supersede() error {
	if !a.s.Stale() {
		return refuse("no new rollout is needed: the latest one already matches the desired state")
	}
	if !a.s.Rollout.Supersedable() || a.s.Major.BlocksWrites() {
		return refuse("the new rollout cannot start yet: a node update or a rollback must finish first")
	}
	a.open()
	return nil
}

func (a *applier) beginPassage(t model.Transition) error {
	m, ok := a.s.Members[t.Node]
	pp := a.s.Rollout.Part(t.Part)
	switch _, updating := a.passage(t.Node); {
	case !ok || m.Want == model.WantLeaving:
		return refuse("%s is not a member, or is leaving", t.Node)
	case !a.s.Rollout.Open():
		return refuse("no rollout is in progress")
	case pp.Status != model.PartOpen && pp.Status != model.PartReverting:
		return refuse("the %s has status %s", partName(t.Part), pp.Status)
	case !t.Goal.Target.Equal(pp.To.Target) && !t.Goal.Target.Equal(pp.From.Target):
		return refuse("internal error: the %s can only update a node to version %s or roll it back to "+
			"%s, but %s was requested",
			partName(t.Part), describe(pp.To.Target), describe(pp.From.Target), describe(t.Goal.Target))
	case updating:
		return refuse("%s is already being updated", m.Name)
	}
	if err := a.checkBudget(t.Node); err != nil {
		return err
	}
	if _, bad := a.s.Quarantined[t.Goal.Release.Digest()]; bad {
		return refuse("the target release is quarantined")
	}
	slot := ""
	if a.s.Format >= model.FormatKeys { // older agents update whole nodes
		slot = t.Slot
	}
	if slot != "" && !hasService(m, slot) {
		return refuse("%s has no service %q", m.Name, slot)
	}
	a.s.Rollout.Passages = put(a.s.Rollout.Passages, t.Node, model.Passage{
		Part: t.Part, Service: slot, Began: a.at, FirstStep: a.s.LastStep + 1, BootID: t.BootID,
		Voter: t.Voter, Goal: t.Goal,
	})
	a.event("passage", model.EventNodeUpdateStarted, t.Node, 0, false,
		"updating the %s on %s to %s", subject(t.Part), a.serviceName(t.Node, slot),
		describeUpdate(pp, t.Goal, a.role(t.Node, slot)))
	return nil
}

func (a *applier) endPassage(t model.Transition) error {
	p, ok := a.passage(t.Node)
	if !ok {
		return refuse("%s is not being updated", a.name(t.Node))
	}
	delete(a.s.Rollout.Passages, t.Node)
	if t.Lost && t.Goal.Generation > 0 {
		a.event("passage", model.EventNodeUpdateCompleted, t.Node, 0, false,
			"applied the parameters on %s; %s", a.serviceName(t.Node, p.Service), t.Reason)
		return nil
	}
	if t.Lost {
		a.event("passage", model.EventNodeUpdateAbandoned, t.Node, 0, true,
			"the update of the %s on %s was abandoned: %s",
			subject(p.Part), a.serviceName(t.Node, p.Service), t.Reason)
		return nil
	}
	pp := a.s.Rollout.Parts[p.Part]
	role := a.role(t.Node, p.Service)
	pp.Carried = append(slices.Clip(pp.Carried),
		model.Carried{Node: t.Node, Service: p.Service, Began: p.Began, Ended: a.at, Version: p.Goal.Target.For(role).Version})
	pp.Progress = a.at
	a.s.Rollout.Parts[p.Part] = pp
	a.event("passage", model.EventNodeUpdateCompleted, t.Node, 0, false,
		"updated the %s on %s to %s in %s",
		subject(p.Part), a.serviceName(t.Node, p.Service),
		describeUpdate(pp, p.Goal, role), a.at.Sub(p.Began).Round(1e6))
	return nil
}

// serviceName returns the name of a service for events: that of its node, if the node has no other
// service.
func (a *applier) serviceName(node model.NodeID, slot string) string {
	if slot == "" || len(a.s.Members[node].Services) < 2 {
		return a.name(node)
	}
	return a.name(node) + "/" + slot
}

// partEvents describes the change of a rollout part to each status.
var partEvents = map[model.PartStatus]phrase{
	model.PartComplete:  {model.EventRolloutPartCompleted, "is complete"},
	model.PartReverting: {model.EventRolloutRollingBack, "is being rolled back"},
	model.PartReverted:  {model.EventRolloutRolledBack, "was rolled back"},
	model.PartHalted:    {model.EventRolloutHalted, "is halted"},
}

// part changes the status of one part of the rollout.
func (a *applier) part(t model.Transition) error {
	if !a.s.Rollout.Open() {
		return refuse("no rollout is in progress")
	}
	pp, ok := a.s.Rollout.Parts[t.Part]
	if !ok || pp.Status.Done() || t.Status == model.PartComplete && pp.Status != model.PartOpen ||
		t.Status == model.PartReverted && pp.Status != model.PartReverting {
		return refuse("the %s has status %s", partName(t.Part), pp.Status)
	}
	if t.Status != model.PartReverting && t.Status != model.PartHalted {
		for id, p := range a.s.Rollout.Passages {
			if p.Part == t.Part {
				return refuse("%s is still being updated", a.name(id))
			}
		}
	}
	switch t.Status {
	case model.PartComplete:
		old, known := a.s.Complete[t.Part]
		restarted := old.Target
		restarted.RestartGeneration = pp.To.Target.RestartGeneration
		switch {
		case t.Part == model.PartDatabase && a.s.NoReturn(pp):
			delete(a.s.Previous, t.Part) // the previous version cannot read the new data
		case known && !restarted.Equal(pp.To.Target): // a restart cannot be undone
			a.s.Previous = put(a.s.Previous, t.Part, old)
		}
		a.s.Complete = put(a.s.Complete, t.Part, pp.To)
	case model.PartReverting:
		if err := a.rollBack(t.Part, &pp, t.Reason, true); err != nil {
			return err
		}
	case model.PartReverted:
		a.s.Complete = put(a.s.Complete, t.Part, pp.From)
	case model.PartHalted:
		if pp.Status == model.PartHalted {
			return refuse("the %s is already halted", partName(t.Part))
		}
		pp.Reason = t.Reason
	default:
		return refuse("internal error: %q is not a valid status for a rollout", t.Status)
	}
	pp.Status, pp.Reason = t.Status, cmp.Or(t.Reason, pp.Reason)
	a.s.Rollout.Parts[t.Part] = pp
	a.event("rollout", partEvents[t.Status].code, "", 0, t.Status != model.PartComplete,
		"the %s of generation %d %s%s",
		partName(t.Part), a.s.Rollout.Generation, partEvents[t.Status].text, upgrade.Detail(t.Reason))
	a.closeRollout()
	return nil
}

// rollBack makes the last complete version the goal again, also for nodes that are being updated. A
// release that failed is quarantined.
func (a *applier) rollBack(part model.Part, pp *model.PartProgress, reason string, failed bool) error {
	if pp.First {
		return refuse("this is the first rollout, so there is no version to roll back to")
	}
	if pp.Status == model.PartReverting {
		return refuse("the %s is already being rolled back", partName(part))
	}
	if part == model.PartDatabase {
		a.cancelMajor(reason, false)
	}
	// If the parameters changed too, either may be the cause.
	if failed && (a.s.Format < model.FormatOperations || maps.Equal(pp.From.Target.Parameters, pp.To.Target.Parameters)) {
		a.quarantine(part, pp.To, pp.From, reason)
	}
	if !failed && a.s.Format >= model.FormatOperations {
		pp.Requested = a.at
	}
	pp.Status, pp.Reason, pp.Progress, pp.FirstStep, pp.Continue = model.PartReverting, reason, a.at, a.s.LastStep+1, false
	for id, p := range a.s.Rollout.Passages {
		if p.Part == part {
			p.Goal, p.FirstStep = pp.From, a.s.LastStep+1
			a.s.Rollout.Passages[id] = p
		}
	}
	return nil
}

// quarantine blocks a release until an operator lifts it, unless the rollback returns to that
// release.
func (a *applier) quarantine(part model.Part, bad, back model.Goal, reason string) {
	digest := bad.Release.Digest()
	if digest == "" || digest == back.Release.Digest() {
		return
	}
	key := model.ReleaseKey(a.engine(part), bad.Target.Version)
	a.s.Quarantined = put(a.s.Quarantined, digest,
		model.Quarantine{Key: key, Reason: reason, Generation: a.s.Rollout.Generation, At: a.at})
	a.event("quarantine", model.EventReleaseQuarantined, "", 0, true,
		"release %s (%s) was quarantined: %s", key, digest, reason)
}

func (a *applier) engine(p model.Part) string {
	if p == model.PartAgents {
		return model.AgentEngine
	}
	return a.s.Accepted.Document.Database.Engine
}

// closeRollout ends the rollout when all of its parts are done.
func (a *applier) closeRollout() {
	for _, pp := range a.s.Rollout.Parts {
		if !pp.Status.Done() {
			return
		}
	}
	a.s.Rollout.Ended = a.at
	a.event("rollout", model.EventRolloutFinished, "", 0, false,
		"the rollout of generation %d finished after %s",
		a.s.Rollout.Generation, a.at.Sub(a.s.Rollout.Opened).Round(1e6))
}

func put[K comparable, V any](m map[K]V, k K, v V) map[K]V {
	if m == nil {
		m = map[K]V{}
	}
	m[k] = v
	return m
}

// subject returns what a part updates on one node: "agent" or "database".
func subject(p model.Part) string {
	if p == model.PartAgents {
		return "agent"
	}
	return string(p)
}

func partName(p model.Part) string { return subject(p) + " rollout" }

// describeUpdate names the goal of a node update. If a rollout changes only parameters, the version
// and restart generation would suggest a restart that may not happen.
func describeUpdate(pp model.PartProgress, update model.Goal, role string) string {
	from, to, goal := pp.From.Target.For(role), pp.To.Target.For(role), update.Target.For(role)
	switch {
	case from.Version != to.Version || from.RestartGeneration != to.RestartGeneration || from.Equal(to):
		return describe(goal)
	case goal.Equal(to):
		return "the new parameters"
	}
	return "the previous parameters"
}

func describe(t model.Target) string {
	version := cmp.Or(t.Version, "the installed version")
	if t.RestartGeneration > 0 {
		return fmt.Sprintf("%s (restart %d)", version, t.RestartGeneration)
	}
	return version
}
