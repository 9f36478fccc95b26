package state

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"ferryman"
	"ferryman/internal/operation"
	"ferryman/upgrade"
)

// request applies an operator's request and records it as an event.
func (a *applier) request(r ferryman.Request) error {
	err := a.requested(r)
	if err == nil && r.Kind != ferryman.RequestMaintain && r.Kind != ferryman.RequestUseToken &&
		r.Kind != ferryman.RequestToken && r.Kind != ferryman.RequestAdmit && r.Kind != ferryman.RequestNote {
		a.event("request", ferryman.EventRequested, "", 0, false,
			"%s requested %s%s", r.By, describeRequest(r), upgrade.Detail(r.Reason))
	}
	return err
}

// commandNames maps request kinds to the commands that make them, where the two differ.
var commandNames = map[ferryman.RequestKind]string{
	ferryman.RequestPause:              "rollout pause",
	ferryman.RequestResume:             "rollout resume",
	ferryman.RequestContinue:           "rollout continue",
	ferryman.RequestAbort:              "rollout abort",
	ferryman.RequestUndo:               "rollout undo",
	ferryman.RequestLift:               "rollout lift",
	ferryman.RequestUnmanage:           "pause",
	ferryman.RequestManage:             "resume",
	ferryman.RequestRestartNode:        "restart",
	ferryman.RequestCancelRestart:      "restart --cancel",
	ferryman.RequestCancelReinit:       "reinit --cancel",
	ferryman.RequestScheduleSwitchover: "switchover --at",
	ferryman.RequestCancelSwitchover:   "switchover --cancel",
	ferryman.RequestKeys:               "certs rotate",
	ferryman.RequestDropToken:          "certs tokens revoke",
	ferryman.RequestBackup:             "backups create",
	ferryman.RequestFullBackup:         "backups create --full",
	ferryman.RequestVerifyBackup:       "backups verify",
	ferryman.RequestListBackups:        "backups list --refresh",
	ferryman.RequestReclaimBackups:     "backups reclaim",
	ferryman.RequestCancelRestore:      "restore --cancel",
	ferryman.RequestUndoMajor:          "rollout undo --major",
	ferryman.RequestReleaseReserve:     "rollout release-reserve",
}

// describeRequest returns a request as an operator would have typed it.
func describeRequest(r ferryman.Request) string {
	words := cmp.Or(commandNames[r.Kind], string(r.Kind))
	if r.Second {
		words += " --second"
	}
	if object := cmp.Or(r.Node, r.Release, r.Owner); object != "" && r.At.IsZero() && r.Kind != ferryman.RequestManage {
		words += " " + object
	}
	return "`" + words + "`"
}

// advise returns a clause that names another command and its effect, or "" if that command would be
// refused too.
func (a *applier) advise(kind ferryman.RequestKind, effect string) string {
	trial := applier{s: clone(a.s), at: a.at}
	if trial.requested(ferryman.Request{Kind: kind}) != nil {
		return ""
	}
	return "; `ferryman " + commandNames[kind] + "` " + effect
}

// needMember lists the requests that must name a member.
var needMember = []ferryman.RequestKind{
	ferryman.RequestSwitchover, ferryman.RequestReinit, ferryman.RequestRestartNode, ferryman.RequestCancelReinit,
	ferryman.RequestCancelRestart, ferryman.RequestAdopt, ferryman.RequestLeave, ferryman.RequestMaintain, ferryman.RequestNote,
}

func (a *applier) requested(r ferryman.Request) error {
	if err := cmp.Or(a.s.Takes(r), a.check(operation.Requests[r.Kind])); err != nil {
		return err
	}
	m, err := a.member(r.Node)
	if r.Kind == ferryman.RequestLeave && r.Revoke { // the node may have left already
		return a.revoke(r)
	} else if err != nil && slices.Contains(needMember, r.Kind) {
		return err
	}
	switch r.Kind {
	case ferryman.RequestSwitchover:
		return a.beginSwitchover(m.ID, r.By, false)
	case ferryman.RequestReinit, ferryman.RequestRestartNode:
		return a.beginNodeRequest(m, r)
	case ferryman.RequestCancelReinit:
		return a.cancelNodeRequest(m, r, ferryman.RequestReinit)
	case ferryman.RequestCancelRestart:
		return a.cancelNodeRequest(m, r, ferryman.RequestRestartNode)
	case ferryman.RequestAdopt:
		switch {
		case a.s.Primary.Epoch > 0:
			return refuse("the cluster already has a database, with %s as its primary",
				a.name(a.s.Primary.Node))
		case a.s.Topology != nil:
			return refuse("the cluster already has a database")
		case m.Witness || m.Want != ferryman.WantActive:
			return refuse("%s is not an active database node", m.Name)
		}
		a.s.Initialised, a.s.Founder = true, m.ID
		a.event("database", ferryman.EventDatabaseAdopted, m.ID, 0, false,
			"the existing database on %s was adopted", m.Name)
	case ferryman.RequestLeave:
		if m.Want != ferryman.WantLeaving {
			return a.want(ferryman.Transition{Node: m.ID, Want: ferryman.WantLeaving,
				Reason: "requested by " + r.By + upgrade.Detail(r.Reason)})
		}
	case ferryman.RequestMaintain:
		return a.want(ferryman.Transition{Node: m.ID, Want: ferryman.WantMaintenance, Reason: r.Reason,
			Maintenance: &ferryman.Maintenance{Owner: r.By, Reason: r.Reason, Until: a.at.Add(r.For.Std()), BootID: r.BootID}})
	case ferryman.RequestNote:
		a.event("hook", ferryman.EventHookFailed, m.ID, 0, true, "%s: %s", m.Name, r.Reason)
	case ferryman.RequestPause:
		a.s.Paused = a.hold(r)
	case ferryman.RequestFreeze:
		a.s.Frozen = a.hold(r)
	case ferryman.RequestResume:
		if a.s.Paused == nil {
			if a.s.Accepted != nil && a.s.Accepted.Document.Paused {
				return refuse("rollouts are paused by `paused: true` in the desired state; change it there to resume")
			}
			return refuse("rollouts are not paused")
		}
		a.s.Paused = nil
		a.resetProgress()
	case ferryman.RequestUnfreeze:
		if a.s.Frozen == nil {
			return refuse("the cluster is not frozen")
		}
		a.s.Frozen = nil
		a.resetProgress()
	case ferryman.RequestUnmanage:
		return a.pause(r)
	case ferryman.RequestManage:
		return a.resume(r)
	case ferryman.RequestContinue:
		return a.continueRollout()
	case ferryman.RequestAbort:
		return a.abort(r)
	case ferryman.RequestUndo:
		return a.undo(r)
	case ferryman.RequestUndoMajor:
		return a.requestMajorUndo(r)
	case ferryman.RequestReleaseReserve:
		return a.releaseReserve()
	case ferryman.RequestLift:
		return a.lift(r)
	case ferryman.RequestScheduleSwitchover:
		return a.scheduleSwitchover(r)
	case ferryman.RequestCancelSwitchover:
		_, err := a.takeSchedule()
		return err
	case ferryman.RequestBackup, ferryman.RequestFullBackup, ferryman.RequestVerifyBackup, ferryman.RequestListBackups,
		ferryman.RequestReclaimBackups:
		return a.backupRequest(r)
	case ferryman.RequestRestore:
		return a.requestRestore(r)
	case ferryman.RequestCancelRestore:
		return a.cancelRestore(r)
	case ferryman.RequestFailover:
		return a.failover(r)
	case ferryman.RequestRestart:
		if a.s.Accepted == nil {
			return refuse("no desired state has been accepted yet")
		}
		want := a.s.Desired(ferryman.PartDatabase)
		if q, bad := a.s.Quarantined[want.Release.Digest()]; bad {
			return refuse("the desired state names quarantined release %s; first publish a desired "+
				"state that names the running version", q.Key)
		}
		a.s.Restarts++
		if a.opensAtOnce() {
			a.open()
		}
	case ferryman.RequestToken:
		if r.Token == nil || r.TokenID == "" {
			return refuse("a join token needs an ID and a hash")
		}
		maps.DeleteFunc(a.s.Tokens, func(_ string, t ferryman.Token) bool { return !a.at.Before(t.Expires) })
		a.s.Tokens = put(a.s.Tokens, r.TokenID, *r.Token)
	case ferryman.RequestUseToken:
		t, ok := a.s.Tokens[r.TokenID]
		if !ok || !a.at.Before(t.Expires) {
			return refuse("the join token has been used or has expired; create a new one with `ferryman certs token`")
		}
		delete(a.s.Tokens, r.TokenID)
		a.event("member", ferryman.EventTokenUsed, "", 0, false, "a join token was used by %s", r.By)
		if r.Key != "" {
			return a.admit(r.By, r.Key, t.Expires.Add(joinWithin))
		}
	case ferryman.RequestDropToken:
		if _, ok := a.s.Tokens[r.TokenID]; !ok {
			return refuse("there is no unused join token %q; `ferryman certs tokens` lists them", r.TokenID)
		}
		delete(a.s.Tokens, r.TokenID)
	case ferryman.RequestKeys:
		return a.renewKeys(r)
	case ferryman.RequestAdmit:
		return a.admit(r.Node, r.Key, a.at.Add(r.For.Std()))
	default:
		return refuse("this agent does not support the request")
	}
	return nil
}

// resetProgress restarts the rollout's progress deadline, so that time spent paused or frozen does
// not count against it.
func (a *applier) resetProgress() {
	for _, pp := range a.parts(ferryman.PartOpen, ferryman.PartReverting, ferryman.PartHalted) {
		pp.Progress = a.at
	}
}

// parts yields those parts of the open rollout that have one of the statuses, in order. It stores
// the changes that the loop's body makes to them.
func (a *applier) parts(statuses ...ferryman.PartStatus) iter.Seq2[ferryman.Part, *ferryman.PartProgress] {
	return func(yield func(ferryman.Part, *ferryman.PartProgress) bool) {
		for _, part := range ferryman.Parts {
			if pp := a.s.Rollout.Part(part); a.s.Rollout.Open() && slices.Contains(statuses, pp.Status) {
				more := yield(part, &pp)
				if a.s.Rollout.Parts[part] = pp; !more {
					return
				}
			}
		}
	}
}

func (a *applier) hold(r ferryman.Request) *ferryman.Hold {
	h := &ferryman.Hold{By: r.By, Reason: r.Reason, At: a.at}
	if r.For > 0 {
		h.Until = a.at.Add(time.Duration(r.For))
	}
	return h
}

func (a *applier) member(nameOrID string) (ferryman.Member, error) {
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
	for part, pp := range a.parts(ferryman.PartOpen, ferryman.PartHalted) {
		if q, bad := a.s.Quarantined[pp.To.Release.Digest()]; bad {
			return refuse("release %s is quarantined; run `ferryman rollout lift %s` first", q.Key, q.Key)
		}
		pp.Continue, pp.Progress = true, a.at
		if pp.Status == ferryman.PartHalted {
			a.reopen(part, pp)
		}
		return nil
	}
	return a.retryRollback()
}

// reopen gives a halted part new attempts. Node updates that were rolling back are dropped and
// planned again, so that a failed rollback is not blamed on the new release.
func (a *applier) reopen(part ferryman.Part, pp *ferryman.PartProgress) {
	pp.Status, pp.Reason, pp.Progress, pp.FirstStep = ferryman.PartOpen, "", a.at, a.s.LastStep+1
	for _, id := range slices.Sorted(maps.Keys(a.s.Rollout.Passages)) {
		p := a.s.Rollout.Passages[id]
		switch {
		case p.Part != part:
		case !p.Goal.Target.Equal(pp.To.Target):
			delete(a.s.Rollout.Passages, id)
			a.event("passage", ferryman.EventNodeUpdateAbandoned, id, 0, false,
				"the rollback of the %s on %s was cancelled", subject(part), a.name(id))
		default:
			p.FirstStep = a.s.LastStep + 1
			a.s.Rollout.Passages[id] = p
		}
	}
}

// abort rolls the open parts back to their last complete version.
func (a *applier) abort(r ferryman.Request) error {
	if !a.s.Rollout.Open() {
		return refuse("no rollout is in progress%s", a.advise(ferryman.RequestUndo, "rolls back the completed one"))
	}
	moved, why := false, error(nil)
	for part, pp := range a.parts(ferryman.PartOpen, ferryman.PartHalted) {
		if part == ferryman.PartDatabase && a.s.Converted(*pp) {
			why = refuse("cannot roll back: the data have been converted to version %s%s", describe(pp.To.Target),
				a.advise(ferryman.RequestUndoMajor, "returns to the old version"))
		} else if part == ferryman.PartDatabase && a.s.Beyond(*pp) {
			updated := "the primary"
			if a.s.Topology != nil {
				updated = "a service whose role cannot be downgraded"
			}
			why = refuse("cannot roll back: %s already runs version %s, whose data the "+
				"previous version (%s) cannot read; publish another version%s",
				updated, describe(pp.To.Target), describe(pp.From.Target),
				a.advise(ferryman.RequestContinue, "goes on with this one"))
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
	if a.s.Format < ferryman.FormatOperations {
		return refuse("the rollout is already being rolled back; wait for it, or publish a new desired state")
	}
	for part, pp := range a.parts(ferryman.PartReverting) {
		pp.Status = ferryman.PartHalted // from which a rollback begins again
		if err := a.rollBack(part, pp, pp.Reason, false); err != nil {
			return err
		}
	}
	return nil
}

// undo rolls a completed rollout back to the version before it.
func (a *applier) undo(r ferryman.Request) error {
	last, reason := a.s.Rollout, "undone by "+r.By+upgrade.Detail(r.Reason)
	for _, p := range ferryman.Parts {
		prev, ok := a.s.Previous[p]
		// Keep the restart generation: undoing a restart would only restart again.
		undone := a.s.Complete[p]
		prev.Target.RestartGeneration = undone.Target.RestartGeneration
		if !ok || prev.Target.Equal(undone.Target) {
			continue
		}
		if a.s.Rollout == last { // the first part to roll back opens a new rollout
			a.open()
			for q, pp := range a.parts(ferryman.PartOpen, ferryman.PartHalted) {
				pp.Status = ferryman.PartComplete
				// A part that was rolled back has still not reached the desired state.
				if old := last.Part(q); old.Status == ferryman.PartReverted && a.s.Format >= ferryman.FormatControls {
					pp.Status, pp.Reason = old.Status, old.Reason
				}
			}
		}
		pp := a.s.Rollout.Parts[p]
		pp.To, pp.From, pp.First, pp.Status = a.s.Desired(p), prev, false, ferryman.PartOpen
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
			a.advise(ferryman.RequestUndoMajor, "undoes the major upgrade"))
	}
	return nil
}

// lift removes a release from quarantine and resumes a part that it halted.
func (a *applier) lift(r ferryman.Request) error {
	before := len(a.s.Quarantined)
	for digest, q := range a.s.Quarantined {
		if q.Key != r.Release && digest != r.Release {
			continue
		}
		delete(a.s.Quarantined, digest)
		for part, pp := range a.parts(ferryman.PartHalted) {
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
	unmet := func(p ferryman.Part) bool { return !a.s.Desired(p).Target.Equal(a.s.Complete[p].Target) }
	if a.s.Rollout != nil && !a.s.Rollout.Open() && slices.ContainsFunc(ferryman.Parts[:], unmet) {
		a.open()
	}
	return nil
}
