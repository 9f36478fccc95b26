package state

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// JoinWithin is how long after its token expires a node may still join. Its agent may be started by
// hand, long after it received its certificate.
const JoinWithin = 24 * time.Hour

// keepAdmitted is how many admitted keys the state retains. Removed nodes rejoin with those too.
const keepAdmitted = 256

// admitMember lets the holder of a key become a member.
func admitMember(tx *txn.Tx, name, key string, until time.Time) error {
	switch o, out := tx.State.Outcast(name, key); {
	case name == "" || key == "":
		return txn.Refuse("a joining node needs a name and a public key")
	case out && slices.Contains(o.Keys, key):
		return txn.Refuse("this key belongs to revoked node %s", o.Name)
	case out:
		return txn.Refuse("the name %s belongs to a revoked node; choose another name", name)
	}
	recordAdmission(tx, model.Admission{Name: name, Key: key, Until: until})
	return nil
}

// retireCA stops accepting new nodes whose certificates the CA with this fingerprint has signed.
func retireCA(tx *txn.Tx, fingerprint string) {
	if fingerprint != "" && !slices.Contains(tx.State.Closed, fingerprint) {
		tx.State.Closed = append(slices.Clip(tx.State.Closed), fingerprint)
	}
}

func recordAdmission(tx *txn.Tx, n model.Admission) {
	kept := slices.DeleteFunc(slices.Clone(tx.State.Admitted), func(o model.Admission) bool {
		return o.Key == n.Key || !o.Until.IsZero() && tx.At.After(o.Until)
	})
	tx.State.Admitted = append(txn.Newest(kept, keepAdmitted-1), n)
}

// revokeMember invalidates the keys of a current or former member, and everything that could have
// been created with its files: join tokens, admissions and, if it had the CA key, certificates.
func revokeMember(tx *txn.Tx, r model.Request) error {
	out := model.Outcast{Name: r.Node, By: r.By, Reason: r.Reason, At: tx.At}
	signs := ""
	m, member := tx.State.Member(r.Node)
	if member {
		if m.ID == tx.State.Primary.Node {
			return cmp.Or(tx.Check(operation.BeginSwitchover),
				txn.Refuse("%s is the primary; run `ferryman switchover` first, or "+
					"`ferryman failover --primary-is-dead` if it is unreachable", m.Name))
		}
		out.ID, out.Name, out.Keys, out.Foreign, signs = m.ID, m.Name, m.AllKeys(), m.Foreign, m.Signs
	}
	for _, n := range tx.State.Admitted {
		if n.Name == out.Name || slices.Contains(out.Keys, n.Key) {
			out.Keys = append(slices.Clip(out.Keys), n.Key)
			signs = cmp.Or(n.Signs, signs)
		}
	}
	if !member && len(out.Keys) == 0 {
		return txn.Refuse("%q is neither a member nor a recently removed node (see `ferryman "+
			"nodes`); if an older Ferryman version removed it, run `ferryman certs "+
			"rotate` to invalidate its keys", r.Node)
	}
	for _, o := range tx.State.Members {
		if signs != "" && o.ID != m.ID && !o.Lost && len(o.Keys) == 0 {
			return txn.Refuse("cannot revoke the node: member %s has not registered its key yet and "+
				"would be locked out too; wait until `ferryman nodes` shows that member as healthy, "+
				"or remove it first", o.Name)
		}
	}
	retireCA(tx, signs)
	slices.Sort(out.Keys)
	out.Keys = slices.Compact(out.Keys)
	tx.State.Admitted = slices.DeleteFunc(slices.Clone(tx.State.Admitted), func(n model.Admission) bool {
		return !n.Until.IsZero() || slices.Contains(out.Keys, n.Key)
	})
	also := ""
	if len(tx.State.Tokens) > 0 {
		also += "; unused join tokens were deleted"
	}
	if signs != "" {
		also += "; the node had the CA key, so certificates issued in advance can no longer be used to join"
	}
	tx.State.Tokens = nil
	tx.State.Outcasts = append(slices.Clip(tx.State.Outcasts), out)
	tx.Event("member", model.EventMemberRevoked, out.ID, 0, true,
		"%s was revoked by %s%s; its keys are no longer accepted%s",
		out.Name, r.By, upgrade.Detail(r.Reason), also)
	if member && !m.Lost {
		return setWant(tx, model.Transition{Node: m.ID, Want: model.WantLeaving, Lost: true,
			Reason: "revoked by " + r.By + upgrade.Detail(r.Reason)})
	}
	return nil
}

// renewKeys starts the rotation of all members' keys.
func renewKeys(tx *txn.Tx, r model.Request) error {
	if !slices.ContainsFunc(slices.Collect(maps.Values(tx.State.Members)), func(m model.Member) bool { return !m.Foreign }) {
		return txn.Refuse("all members have certificates from an external CA; renew them with that CA " +
			"and replace the files, which the agents reload automatically")
	}
	if on := tx.State.Renewal; on != nil {
		return txn.Refuse("a key rotation has been in progress since %s; see `ferryman status`", txn.FormatTime(on.At))
	}
	tx.State.Renewal = &model.Renewal{By: r.By, At: tx.At}
	return nil
}

// advanceKeyRenewal advances the key rotation once every member has finished the current phase.
func advanceKeyRenewal(tx *txn.Tx) error {
	switch late := tx.State.Renewing(); {
	case tx.State.Renewal == nil:
		return txn.Refuse("no key rotation is in progress")
	case len(late) > 0:
		return txn.Refuse("the key rotation is waiting for %s", late[0])
	case !tx.State.Renewal.Use:
		tx.State.Renewal.Use = true
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(tx.State.Members)) {
		m := tx.State.Members[id]
		retireCA(tx, m.Signs) // it could sign for the old keys
		if !m.Foreign {
			m.Keys, m.Next, m.Signs = m.Keys[:min(1, len(m.Keys))], "", ""
			tx.State.Members[id] = m
		}
	}
	if done := tx.State.Renewal; done.Again {
		tx.State.Renewal = &model.Renewal{By: done.By, At: tx.At}
		return nil
	}
	tx.State.Renewal = nil
	tx.Event("member", model.EventKeysRotated, "", 0, false,
		"key rotation is complete; the old keys are no longer accepted")
	return nil
}
