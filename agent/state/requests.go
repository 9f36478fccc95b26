package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/agent/state/internal/backups"
	"ferryman/agent/state/internal/major"
	"ferryman/agent/state/internal/primary"
	"ferryman/agent/state/internal/rollout"
	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// applyRequest applies an operator's request and records it as an event.
func applyRequest(tx *txn.Tx, r model.Request) error {
	command := describeRequest(r)
	if r.Kind == model.RequestRotateCA && tx.State.DatabaseCA == nil {
		command = "`certs database-ca --create`"
	}
	err := dispatchRequest(tx, r)
	if err == nil && !slices.Contains(unannounced, r.Kind) {
		tx.Event("request", model.EventRequested, "", 0, false,
			"%s requested %s%s", r.By, command, upgrade.Detail(r.Reason))
	}
	return err
}

// unannounced lists the requests that cause no event, or only events of their own.
var unannounced = []model.RequestKind{
	model.RequestMaintain, model.RequestUseToken, model.RequestToken, model.RequestAdmit, model.RequestNote,
	model.RequestTurn, model.RequestAdvanceTurn, model.RequestEndTurn, model.RequestAddCA, model.RequestCertified,
	model.RequestClusterKey, model.RequestRemoteCall, model.RequestRotateSecret, model.RequestHoldsSecret,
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
	model.RequestCancelTurn:         "hosts cancel",
	model.RequestContinueHosts:      "hosts continue",
	model.RequestRotateCA:           "certs database-ca --rotate",
	model.RequestConfirmCA:          "certs database-ca --confirm",
	model.RequestAbortHosts:         "hosts abort",
	model.RequestReleaseHost:        "hosts release",
	model.RequestRotateClusterKey:   "rotate cluster-key",
	model.RequestAddOperator:        "operators add",
	model.RequestRevokeOperator:     "operators revoke",
}

// describeRequest returns a request as an operator would have typed it.
func describeRequest(r model.Request) string {
	words := cmp.Or(commandNames[r.Kind], string(r.Kind))
	if r.Second {
		words += " --second"
	}
	if r.Turn.AcceptOutage {
		words += " --accept-outage"
	}
	if object := cmp.Or(r.Node, r.Release, r.Owner, string(r.Remote.Operator)); object != "" && r.At.IsZero() && r.Kind != model.RequestManage {
		words += " " + object
	}
	return "`" + words + "`"
}

// advise returns a clause that names another command and its effect, or "" if that command would be
// refused too.
func advise(tx *txn.Tx, kind model.RequestKind, effect string) string {
	trial := func(tx *txn.Tx) error { return dispatchRequest(tx, model.Request{Kind: kind}) }
	if _, _, err := txn.Run(tx.State, tx.At, trial); err != nil {
		return ""
	}
	return "; `ferryman " + commandNames[kind] + "` " + effect
}

// needMember lists the requests that must name a member.
var needMember = []model.RequestKind{
	model.RequestSwitchover, model.RequestReinit, model.RequestRestartNode, model.RequestCancelReinit,
	model.RequestCancelRestart, model.RequestAdopt, model.RequestLeave, model.RequestMaintain, model.RequestNote,
	model.RequestTurn, model.RequestAdvanceTurn, model.RequestEndTurn, model.RequestCancelTurn, model.RequestCertified,
}

func dispatchRequest(tx *txn.Tx, r model.Request) error {
	if err := cmp.Or(txn.CheckFormat(tx.State, r), tx.Check(operation.Requests[r.Kind])); err != nil {
		return err
	}
	if p := tx.State.Primary; r.Epoch != 0 && r.Epoch != p.Epoch {
		return txn.Refuse("the request was made in epoch %d, but %s is now the primary of epoch %d; check "+
			"`ferryman status` before you try again", r.Epoch, tx.Name(p.Node), p.Epoch)
	}
	m, err := tx.Member(r.Node)
	if r.Kind == model.RequestLeave && r.Revoke { // the node may have left already
		return revokeMember(tx, r)
	} else if err != nil && slices.Contains(needMember, r.Kind) {
		return err
	}
	switch r.Kind {
	case model.RequestSwitchover:
		return primary.BeginSwitchover(tx, m.ID, r.By, false, r.Consent)
	case model.RequestReinit, model.RequestRestartNode:
		return beginNodeRequest(tx, m, r, describeRequest(r))
	case model.RequestCancelReinit:
		return cancelNodeRequest(tx, m, r, model.RequestReinit)
	case model.RequestCancelRestart:
		return cancelNodeRequest(tx, m, r, model.RequestRestartNode)
	case model.RequestTurn:
		return requestTurn(tx, m, r)
	case model.RequestAdvanceTurn:
		return advanceTurn(tx, m, r)
	case model.RequestEndTurn:
		return giveBackTurn(tx, m, r)
	case model.RequestCancelTurn:
		return cancelTurn(tx, m, r)
	case model.RequestContinueHosts:
		return continuePass(tx, r)
	case model.RequestAbortHosts:
		return abortPass(tx, r)
	case model.RequestRotateSecret, model.RequestHoldsSecret, model.RequestRotateClusterKey:
		return changeSecret(tx, m, r)
	case model.RequestAddCA, model.RequestCertified, model.RequestRotateCA, model.RequestConfirmCA:
		return changeCA(tx, m, r)
	case model.RequestClusterKey, model.RequestRemoteCall, model.RequestAddOperator, model.RequestRevokeOperator:
		return changeRemote(tx, r)
	case model.RequestAdopt:
		switch {
		case tx.State.Primary.Epoch > 0:
			return txn.Refuse("the cluster already has a database, with %s as its primary",
				tx.Name(tx.State.Primary.Node))
		case tx.State.Topology != nil:
			return txn.Refuse("the cluster already has a database")
		case m.Witness || m.Want != model.WantActive:
			return txn.Refuse("%s is not an active database node", m.Name)
		}
		if !tx.State.Initialised {
			tx.SetDefaultTLS(false, "an adopted database keeps its settings")
		}
		tx.State.Initialised, tx.State.Founder = true, m.ID
		tx.Event("database", model.EventDatabaseAdopted, m.ID, 0, false,
			"the existing database on %s was adopted", m.Name)
	case model.RequestLeave:
		return requestLeave(tx, m, r)
	case model.RequestReleaseHost:
		return releaseHost(tx, r.Node)
	case model.RequestMaintain:
		return setWant(tx, model.Transition{Node: m.ID, Want: model.WantMaintenance, Reason: r.Reason,
			Maintenance: &model.Maintenance{Owner: r.By, Reason: r.Reason, Until: tx.At.Add(r.For.Std()), BootID: r.BootID}})
	case model.RequestNote:
		tx.Event("hook", model.EventHookFailed, m.ID, 0, true, "%s: %s", m.Name, r.Reason)
	case model.RequestPause:
		tx.State.Paused = newHold(tx, r)
	case model.RequestFreeze:
		tx.State.Frozen = newHold(tx, r)
		tx.State.Frozen.HandBack = r.IsHandBack() && tx.State.Format >= model.FormatConsents
	case model.RequestResume:
		if tx.State.Paused == nil {
			if tx.State.Accepted != nil && tx.State.Accepted.Document.Paused {
				return txn.Refuse("rollouts are paused by `paused: true` in the desired state; change it there to resume")
			}
			return txn.Refuse("rollouts are not paused")
		}
		tx.State.Paused = nil
		tx.ResetProgress()
	case model.RequestUnfreeze:
		if tx.State.Frozen == nil {
			return txn.Refuse("the cluster is not frozen")
		}
		tx.State.Frozen = nil
		tx.ResetProgress()
	case model.RequestUnmanage:
		return pause(tx, r)
	case model.RequestManage:
		return resume(tx, r)
	case model.RequestContinue:
		return rollout.Continue(tx)
	case model.RequestAbort:
		return abort(tx, r)
	case model.RequestUndo:
		return undo(tx, r)
	case model.RequestUndoMajor:
		return requestUndo(tx, r)
	case model.RequestReleaseReserve:
		return major.ReleaseReserve(tx)
	case model.RequestLift:
		return rollout.Lift(tx, r)
	case model.RequestScheduleSwitchover:
		return primary.ScheduleSwitchover(tx, r)
	case model.RequestCancelSwitchover:
		_, err := primary.TakeSchedule(tx)
		return err
	case model.RequestBackup, model.RequestFullBackup, model.RequestVerifyBackup, model.RequestListBackups,
		model.RequestReclaimBackups:
		return backups.Request(tx, r)
	case model.RequestRestore:
		return backups.RequestRestore(tx, r)
	case model.RequestCancelRestore:
		return backups.CancelRestore(tx, r)
	case model.RequestFailover:
		return primary.RequestFailover(tx, r)
	case model.RequestRestart:
		if tx.State.Accepted == nil {
			return txn.Refuse("no desired state has been accepted yet")
		}
		want := tx.State.Desired(model.PartDatabase)
		if q, bad := tx.State.Quarantined[want.Release.Digest()]; bad {
			return txn.Refuse("the desired state names quarantined release %s; first publish a desired "+
				"state that names the running version", q.Key)
		}
		tx.State.Restarts++
		if rollout.OpensAtOnce(tx) {
			rollout.Open(tx)
		}
	case model.RequestToken:
		if r.Token == nil || r.TokenID == "" {
			return txn.Refuse("a join token needs an ID and a hash")
		}
		maps.DeleteFunc(tx.State.Tokens, func(_ string, t model.Token) bool { return !tx.At.Before(t.Expires) })
		tx.State.Tokens = txn.Put(tx.State.Tokens, r.TokenID, *r.Token)
	case model.RequestUseToken:
		t, ok := tx.State.Tokens[r.TokenID]
		if !ok || !tx.At.Before(t.Expires) {
			return txn.Refuse("the join token has been used or has expired; create a new one with `ferryman certs token`")
		}
		delete(tx.State.Tokens, r.TokenID)
		tx.Event("member", model.EventTokenUsed, "", 0, false, "a join token was used by %s", r.By)
		if r.Key != "" {
			return admitMember(tx, r.By, r.Key, t.Expires.Add(JoinWithin))
		}
	case model.RequestDropToken:
		if _, ok := tx.State.Tokens[r.TokenID]; !ok {
			return txn.Refuse("there is no unused join token %q; `ferryman certs tokens` lists them", r.TokenID)
		}
		delete(tx.State.Tokens, r.TokenID)
	case model.RequestKeys:
		return renewKeys(tx, r)
	case model.RequestAdmit:
		return admitMember(tx, r.Node, r.Key, tx.At.Add(r.For.Std()))
	default:
		return txn.Refuse("this agent does not support the request")
	}
	return nil
}

func newHold(tx *txn.Tx, r model.Request) *model.Hold {
	h := &model.Hold{By: r.By, Reason: r.Reason, At: tx.At}
	if r.For > 0 {
		h.Until = tx.At.Add(time.Duration(r.For))
	}
	return h
}

// abort rolls the open parts back to their last complete version.
func abort(tx *txn.Tx, r model.Request) error {
	if !tx.State.Rollout.Open() {
		return txn.Refuse("no rollout is in progress%s", advise(tx, model.RequestUndo, "rolls back the completed one"))
	}
	moved, why := false, error(nil)
	for part, pp := range tx.Parts(model.PartOpen, model.PartHalted) {
		if part == model.PartDatabase && tx.State.Converted(*pp) {
			why = txn.Refuse("cannot roll back: the data have been converted to version %s%s", rollout.Describe(pp.To.Target),
				advise(tx, model.RequestUndoMajor, "returns to the old version"))
		} else if part == model.PartDatabase && tx.State.Beyond(*pp) {
			updated := "the primary"
			if tx.State.Topology != nil {
				updated = "a service whose role cannot be downgraded"
			}
			why = txn.Refuse("cannot roll back: %s already runs version %s, whose data the "+
				"previous version (%s) cannot read; publish another version%s",
				updated, rollout.Describe(pp.To.Target), rollout.Describe(pp.From.Target),
				advise(tx, model.RequestContinue, "goes on with this one"))
		} else if err := rollout.RollBack(tx, part, pp, "aborted by "+r.By+upgrade.Detail(r.Reason), false); err != nil {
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
	return rollout.RetryRollback(tx)
}

// undo rolls a completed rollout back to the version before it.
func undo(tx *txn.Tx, r model.Request) error {
	last, reason := tx.State.Rollout, "undone by "+r.By+upgrade.Detail(r.Reason)
	for _, p := range model.Parts {
		prev, ok := tx.State.Previous[p]
		// Keep the restart generation: undoing a restart would only restart again.
		undone := tx.State.Complete[p]
		prev.Target.RestartGeneration = undone.Target.RestartGeneration
		if !ok || prev.Target.Equal(undone.Target) && prev.Template == undone.Template {
			continue
		}
		if tx.State.Rollout == last { // the first part to roll back opens a new rollout
			rollout.Open(tx)
			for q, pp := range tx.Parts(model.PartOpen, model.PartHalted) {
				pp.Status = model.PartComplete
				// A part that was rolled back has still not reached the desired state.
				if old := last.Part(q); old.Status == model.PartReverted && tx.State.Format >= model.FormatControls {
					pp.Status, pp.Reason = old.Status, old.Reason
				}
			}
		}
		pp := tx.State.Rollout.Parts[p]
		pp.To, pp.From, pp.First, pp.Status = tx.State.Desired(p), prev, false, model.PartOpen
		if err := rollout.RollBack(tx, p, &pp, reason, false); err != nil {
			return err
		}
		rollout.Quarantine(tx, p, undone, prev, reason)
		tx.State.Rollout.Parts[p] = pp
		delete(tx.State.Previous, p)
	}
	if tx.State.Rollout == last {
		return txn.Refuse("there is no previous version to roll back to, or the previous version cannot "+
			"read the current data; publish a desired state with the version to run%s",
			advise(tx, model.RequestUndoMajor, "undoes the major upgrade"))
	}
	return nil
}
