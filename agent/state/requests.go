package state

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"ferryman/internal/rules/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// request applies an operator's request and records it as an event.
func (a *applier) request(r model.Request) error {
	err := a.requested(r)
	if err == nil && r.Kind != model.RequestMaintain && r.Kind != model.RequestUseToken &&
		r.Kind != model.RequestToken && r.Kind != model.RequestAdmit && r.Kind != model.RequestNote {
		a.event("request", model.EventRequested, "", 0, false,
			"%s requested %s%s", r.By, describeRequest(r), upgrade.Detail(r.Reason))
	}
	return err
}

// commandNames maps request kinds to the commands that make them, where the two differ.
var commandNames = map[model.RequestKind]string{
	model.RequestPause:              "rollout pause",
	model.RequestResume:             "rollout resume",
	model.RequestContinue:           "rollout continue",
	model.RequestAbort:              "rollout abort",
	model.RequestUndo:               "rollout undo",
	model.RequestLift:               "rollout lift",
	model.RequestUnmanage:           "pause",
	model.RequestManage:             "resume",
	model.RequestRestartNode:        "restart",
	model.RequestCancelRestart:      "restart --cancel",
	model.RequestCancelReinit:       "reinit --cancel",
	model.RequestScheduleSwitchover: "switchover --at",
	model.RequestCancelSwitchover:   "switchover --cancel",
	model.RequestKeys:               "certs rotate",
	model.RequestDropToken:          "certs tokens revoke",
	model.RequestBackup:             "backups create",
	model.RequestFullBackup:         "backups create --full",
	model.RequestVerifyBackup:       "backups verify",
	model.RequestListBackups:        "backups list --refresh",
	model.RequestReclaimBackups:     "backups reclaim",
	model.RequestCancelRestore:      "restore --cancel",
	model.RequestUndoMajor:          "rollout undo --major",
	model.RequestReleaseReserve:     "rollout release-reserve",
}

// describeRequest returns a request as an operator would have typed it.
func describeRequest(r model.Request) string {
	words := cmp.Or(commandNames[r.Kind], string(r.Kind))
	if r.Second {
		words += " --second"
	}
	if object := cmp.Or(r.Node, r.Release, r.Owner); object != "" && r.At.IsZero() && r.Kind != model.RequestManage {
		words += " " + object
	}
	return "`" + words + "`"
}

// advise returns a clause that names another command and its effect, or "" if that command would be
// refused too.
func (a *applier) advise(kind model.RequestKind, effect string) string {
	trial := applier{s: clone(a.s), at: a.at}
	if trial.requested(model.Request{Kind: kind}) != nil {
		return ""
	}
	return "; `ferryman " + commandNames[kind] + "` " + effect
}

// needMember lists the requests that must name a member.
var needMember = []model.RequestKind{
	model.RequestSwitchover, model.RequestReinit, model.RequestRestartNode, model.RequestCancelReinit,
	model.RequestCancelRestart, model.RequestAdopt, model.RequestLeave, model.RequestMaintain, model.RequestNote,
}

func (a *applier) requested(r model.Request) error {
	if err := cmp.Or(a.s.Takes(r), a.check(operation.Requests[r.Kind])); err != nil {
		return err
	}
	m, err := a.member(r.Node)
	if r.Kind == model.RequestLeave && r.Revoke { // the node may have left already
		return a.revoke(r)
	} else if err != nil && slices.Contains(needMember, r.Kind) {
		return err
	}
	switch r.Kind {
	case model.RequestSwitchover:
		return a.beginSwitchover(m.ID, r.By, false)
	case model.RequestReinit, model.RequestRestartNode:
		return a.beginNodeRequest(m, r)
	case model.RequestCancelReinit:
		return a.cancelNodeRequest(m, r, model.RequestReinit)
	case model.RequestCancelRestart:
		return a.cancelNodeRequest(m, r, model.RequestRestartNode)
	case model.RequestAdopt:
		switch {
		case a.s.Primary.Epoch > 0:
			return refuse("the cluster already has a database, with %s as its primary",
				a.name(a.s.Primary.Node))
		case a.s.Topology != nil:
			return refuse("the cluster already has a database")
		case m.Witness || m.Want != model.WantActive:
			return refuse("%s is not an active database node", m.Name)
		}
		a.s.Initialised, a.s.Founder = true, m.ID
		a.event("database", model.EventDatabaseAdopted, m.ID, 0, false,
			"the existing database on %s was adopted", m.Name)
	case model.RequestLeave:
		if m.Want != model.WantLeaving {
			return a.want(model.Transition{Node: m.ID, Want: model.WantLeaving,
				Reason: "requested by " + r.By + upgrade.Detail(r.Reason)})
		}
	case model.RequestMaintain:
		return a.want(model.Transition{Node: m.ID, Want: model.WantMaintenance, Reason: r.Reason,
			Maintenance: &model.Maintenance{Owner: r.By, Reason: r.Reason, Until: a.at.Add(r.For.Std()), BootID: r.BootID}})
	case model.RequestNote:
		a.event("hook", model.EventHookFailed, m.ID, 0, true, "%s: %s", m.Name, r.Reason)
	case model.RequestPause:
		a.s.Paused = a.hold(r)
	case model.RequestFreeze:
		a.s.Frozen = a.hold(r)
	case model.RequestResume:
		if a.s.Paused == nil {
			if a.s.Accepted != nil && a.s.Accepted.Document.Paused {
				return refuse("rollouts are paused by `paused: true` in the desired state; change it there to resume")
			}
			return refuse("rollouts are not paused")
		}
		a.s.Paused = nil
		a.resetProgress()
	case model.RequestUnfreeze:
		if a.s.Frozen == nil {
			return refuse("the cluster is not frozen")
		}
		a.s.Frozen = nil
		a.resetProgress()
	case model.RequestUnmanage:
		return a.pause(r)
	case model.RequestManage:
		return a.resume(r)
	case model.RequestContinue:
		return a.continueRollout()
	case model.RequestAbort:
		return a.abort(r)
	case model.RequestUndo:
		return a.undo(r)
	case model.RequestUndoMajor:
		return a.requestMajorUndo(r)
	case model.RequestReleaseReserve:
		return a.releaseReserve()
	case model.RequestLift:
		return a.lift(r)
	case model.RequestScheduleSwitchover:
		return a.scheduleSwitchover(r)
	case model.RequestCancelSwitchover:
		_, err := a.takeSchedule()
		return err
	case model.RequestBackup, model.RequestFullBackup, model.RequestVerifyBackup, model.RequestListBackups,
		model.RequestReclaimBackups:
		return a.backupRequest(r)
	case model.RequestRestore:
		return a.requestRestore(r)
	case model.RequestCancelRestore:
		return a.cancelRestore(r)
	case model.RequestFailover:
		return a.failover(r)
	case model.RequestRestart:
		if a.s.Accepted == nil {
			return refuse("no desired state has been accepted yet")
		}
		want := a.s.Desired(model.PartDatabase)
		if q, bad := a.s.Quarantined[want.Release.Digest()]; bad {
			return refuse("the desired state names quarantined release %s; first publish a desired "+
				"state that names the running version", q.Key)
		}
		a.s.Restarts++
		if a.opensAtOnce() {
			a.open()
		}
	case model.RequestToken:
		if r.Token == nil || r.TokenID == "" {
			return refuse("a join token needs an ID and a hash")
		}
		maps.DeleteFunc(a.s.Tokens, func(_ string, t model.Token) bool { return !a.at.Before(t.Expires) })
		a.s.Tokens = put(a.s.Tokens, r.TokenID, *r.Token)
	case model.RequestUseToken:
		t, ok := a.s.Tokens[r.TokenID]
		if !ok || !a.at.Before(t.Expires) {
			return refuse("the join token has been used or has expired; create a new one with `ferryman certs token`")
		}
		delete(a.s.Tokens, r.TokenID)
		a.event("member", model.EventTokenUsed, "", 0, false, "a join token was used by %s", r.By)
		if r.Key != "" {
			return a.admit(r.By, r.Key, t.Expires.Add(joinWithin))
		}
	case model.RequestDropToken:
		if _, ok := a.s.Tokens[r.TokenID]; !ok {
			return refuse("there is no unused join token %q; `ferryman certs tokens` lists them", r.TokenID)
		}
		delete(a.s.Tokens, r.TokenID)
	case model.RequestKeys:
		return a.renewKeys(r)
	case model.RequestAdmit:
		return a.admit(r.Node, r.Key, a.at.Add(r.For.Std()))
	default:
		return refuse("this agent does not support the request")
	}
	return nil
}

// resetProgress restarts the rollout's progress deadline, so that time spent paused or frozen does
// not count against it.
func (a *applier) resetProgress() {
	for _, pp := range a.parts(model.PartOpen, model.PartReverting, model.PartHalted) {
		pp.Progress = a.at
	}
}

// parts yields those parts of the open rollout that have one of the statuses, in order. It stores
// the changes that the loop's body makes to them.
func (a *applier) parts(statuses ...model.PartStatus) iter.Seq2[model.Part, *model.PartProgress] {
	return func(yield func(model.Part, *model.PartProgress) bool) {
		for _, part := range model.Parts {
			if pp := a.s.Rollout.Part(part); a.s.Rollout.Open() && slices.Contains(statuses, pp.Status) {
				more := yield(part, &pp)
				if a.s.Rollout.Parts[part] = pp; !more {
					return
				}
			}
		}
	}
}

func (a *applier) hold(r model.Request) *model.Hold {
	h := &model.Hold{By: r.By, Reason: r.Reason, At: a.at}
	if r.For > 0 {
		h.Until = a.at.Add(time.Duration(r.For))
	}
	return h
}

func (a *applier) member(nameOrID string) (model.Member, error) {
	m, ok := a.s.Member(nameOrID)
	if !ok {
		return m, refuse("there is no node %q; `ferryman nodes` lists them", nameOrID)
	}
	return m, nil
}

// continueRollout handles `ferryman rollout continue`: after the canary, to finalize, or after a
// halt.
func (a *applier) continueRollout() error {
	if !a.s.Rollout.Open() {
		return refuse("no rollout is in progress")
	}
	if a.s.Major.Undecided() {
		return a.continueMajor()
	}
	for part, pp := range a.parts(model.PartOpen, model.PartHalted) {
		if q, bad := a.s.Quarantined[pp.To.Release.Digest()]; bad {
			return refuse("release %s is quarantined; run `ferryman rollout lift %s` first", q.Key, q.Key)
		}
		pp.Continue, pp.Progress = true, a.at
		if pp.Status == model.PartHalted {
			a.reopen(part, pp)
		}
		return nil
	}
	return a.retryRollback()
}

// reopen gives a halted part new attempts. Node updates that were rolling back are dropped and
// planned again, so that a failed rollback is not blamed on the new release.
func (a *applier) reopen(part model.Part, pp *model.PartProgress) {
	pp.Status, pp.Reason, pp.Progress, pp.FirstStep = model.PartOpen, "", a.at, a.s.LastStep+1
	for _, id := range slices.Sorted(maps.Keys(a.s.Rollout.Passages)) {
		p := a.s.Rollout.Passages[id]
		switch {
		case p.Part != part:
		case !p.Goal.Target.Equal(pp.To.Target):
			delete(a.s.Rollout.Passages, id)
			a.event("passage", model.EventNodeUpdateAbandoned, id, 0, false,
				"the rollback of the %s on %s was cancelled", subject(part), a.name(id))
		default:
			p.FirstStep = a.s.LastStep + 1
			a.s.Rollout.Passages[id] = p
		}
	}
}

// abort rolls the open parts back to their last complete version.
func (a *applier) abort(r model.Request) error {
	if !a.s.Rollout.Open() {
		return refuse("no rollout is in progress%s", a.advise(model.RequestUndo, "rolls back the completed one"))
	}
	moved, why := false, error(nil)
	for part, pp := range a.parts(model.PartOpen, model.PartHalted) {
		if part == model.PartDatabase && a.s.Converted(*pp) {
			why = refuse("cannot roll back: the data have been converted to version %s%s", describe(pp.To.Target),
				a.advise(model.RequestUndoMajor, "returns to the old version"))
		} else if part == model.PartDatabase && a.s.Beyond(*pp) {
			updated := "the primary"
			if a.s.Topology != nil {
				updated = "a service whose role cannot be downgraded"
			}
			why = refuse("cannot roll back: %s already runs version %s, whose data the "+
				"previous version (%s) cannot read; publish another version%s",
				updated, describe(pp.To.Target), describe(pp.From.Target),
				a.advise(model.RequestContinue, "goes on with this one"))
		} else if err := a.rollBack(part, pp, "aborted by "+r.By+upgrade.Detail(r.Reason), false); err != nil {
			why = fmt.Errorf("%w; publish a corrected desired state", err)
		} else {
			moved = true
		}
	}
	if moved {
		return nil
	} else if why != nil {
		return why
	}
	return a.retryRollback()
}

// retryRollback gives the rollback in progress new attempts, preflight checks and time.
func (a *applier) retryRollback() error {
	if a.s.Format < model.FormatOperations {
		return refuse("the rollout is already being rolled back; wait for it, or publish a new desired state")
	}
	for part, pp := range a.parts(model.PartReverting) {
		pp.Status = model.PartHalted // from which a rollback begins again
		if err := a.rollBack(part, pp, pp.Reason, false); err != nil {
			return err
		}
	}
	return nil
}

// undo rolls a completed rollout back to the version before it.
func (a *applier) undo(r model.Request) error {
	last, reason := a.s.Rollout, "undone by "+r.By+upgrade.Detail(r.Reason)
	for _, p := range model.Parts {
		prev, ok := a.s.Previous[p]
		// Keep the restart generation: undoing a restart would only restart again.
		undone := a.s.Complete[p]
		prev.Target.RestartGeneration = undone.Target.RestartGeneration
		if !ok || prev.Target.Equal(undone.Target) {
			continue
		}
		if a.s.Rollout == last { // the first part to roll back opens a new rollout
			a.open()
			for q, pp := range a.parts(model.PartOpen, model.PartHalted) {
				pp.Status = model.PartComplete
				// A part that was rolled back has still not reached the desired state.
				if old := last.Part(q); old.Status == model.PartReverted && a.s.Format >= model.FormatControls {
					pp.Status, pp.Reason = old.Status, old.Reason
				}
			}
		}
		pp := a.s.Rollout.Parts[p]
		pp.To, pp.From, pp.First, pp.Status = a.s.Desired(p), prev, false, model.PartOpen
		if err := a.rollBack(p, &pp, reason, false); err != nil {
			return err
		}
		a.quarantine(p, undone, prev, reason)
		a.s.Rollout.Parts[p] = pp
		delete(a.s.Previous, p)
	}
	if a.s.Rollout == last {
		return refuse("there is no previous version to roll back to, or the previous version cannot "+
			"read the current data; publish a desired state with the version to run%s",
			a.advise(model.RequestUndoMajor, "undoes the major upgrade"))
	}
	return nil
}

// lift removes a release from quarantine and resumes a part that it halted.
func (a *applier) lift(r model.Request) error {
	before := len(a.s.Quarantined)
	for digest, q := range a.s.Quarantined {
		if q.Key != r.Release && digest != r.Release {
			continue
		}
		delete(a.s.Quarantined, digest)
		for part, pp := range a.parts(model.PartHalted) {
			if pp.To.Release.Digest() == digest {
				a.reopen(part, pp)
			}
		}
	}
	if len(a.s.Quarantined) == before {
		return refuse("release %q is not quarantined; `ferryman rollout status` lists those that are",
			r.Release)
	}
	// The desired state may still name the release, although the failed rollout has ended.
	unmet := func(p model.Part) bool { return !a.s.Desired(p).Target.Equal(a.s.Complete[p].Target) }
	if a.s.Rollout != nil && !a.s.Rollout.Open() && slices.ContainsFunc(model.Parts[:], unmet) {
		a.open()
	}
	return nil
}
