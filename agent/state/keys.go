package state

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"ferryman/internal/rules/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// joinWithin is how long after its token expires a node may still join. Its agent may be started by
// hand, long after it received its certificate.
const joinWithin = 24 * time.Hour

// keepAdmitted limits the number of admissions, which also let removed nodes rejoin.
const keepAdmitted = 256

// admit lets the holder of a key become a member.
func (a *applier) admit(name, key string, until time.Time) error {
	switch o, out := a.s.Outcast(name, key); {
	case name == "" || key == "":
		return refuse("a joining node needs a name and a public key")
	case out && slices.Contains(o.Keys, key):
		return refuse("this key belongs to revoked node %s", o.Name)
	case out:
		return refuse("the name %s belongs to a revoked node; choose another name", name)
	}
	a.admitted(model.Admission{Name: name, Key: key, Until: until})
	return nil
}

// retireCA keeps the signatures of a CA, if there is one, from admitting a node.
func (a *applier) retireCA(fingerprint string) {
	if fingerprint != "" && !slices.Contains(a.s.Closed, fingerprint) {
		a.s.Closed = append(slices.Clip(a.s.Closed), fingerprint)
	}
}

func (a *applier) admitted(n model.Admission) {
	kept := slices.DeleteFunc(slices.Clone(a.s.Admitted), func(o model.Admission) bool {
		return o.Key == n.Key || !o.Until.IsZero() && a.at.After(o.Until)
	})
	a.s.Admitted = append(newest(kept, keepAdmitted-1), n)
}

// revoke invalidates the keys of a current or former member, and everything that could have been
// created with its files: join tokens, admissions and, if it had the CA key, certificates.
func (a *applier) revoke(r model.Request) error {
	out := model.Outcast{Name: r.Node, By: r.By, Reason: r.Reason, At: a.at}
	signs := ""
	m, member := a.s.Member(r.Node)
	if member {
		if m.ID == a.s.Primary.Node {
			return cmp.Or(a.check(operation.BeginSwitchover),
				refuse("%s is the primary; run `ferryman switchover` first, or "+
					"`ferryman failover --primary-is-dead` if it is unreachable", m.Name))
		}
		out.ID, out.Name, out.Keys, out.Foreign, signs = m.ID, m.Name, m.AllKeys(), m.Foreign, m.Signs
	}
	for _, n := range a.s.Admitted {
		if n.Name == out.Name || slices.Contains(out.Keys, n.Key) {
			out.Keys = append(slices.Clip(out.Keys), n.Key)
			signs = cmp.Or(n.Signs, signs)
		}
	}
	if !member && len(out.Keys) == 0 {
		return refuse("%q is neither a member nor a recently removed node (see `ferryman "+
			"nodes`); if an older Ferryman version removed it, run `ferryman certs "+
			"rotate` to invalidate its keys", r.Node)
	}
	for _, o := range a.s.Members {
		if signs != "" && o.ID != m.ID && !o.Lost && len(o.Keys) == 0 {
			return refuse("cannot revoke the node: member %s has not registered its key yet and "+
				"would be locked out too; wait until `ferryman nodes` shows that member as healthy, "+
				"or remove it first", o.Name)
		}
	}
	a.retireCA(signs)
	slices.Sort(out.Keys)
	out.Keys = slices.Compact(out.Keys)
	a.s.Admitted = slices.DeleteFunc(slices.Clone(a.s.Admitted), func(n model.Admission) bool {
		return !n.Until.IsZero() || slices.Contains(out.Keys, n.Key)
	})
	also := ""
	if len(a.s.Tokens) > 0 {
		also += "; unused join tokens were deleted"
	}
	if signs != "" {
		also += "; the node had the CA key, so certificates issued in advance can no longer be used to join"
	}
	a.s.Tokens = nil
	a.s.Outcasts = append(slices.Clip(a.s.Outcasts), out)
	a.event("member", model.EventMemberRevoked, out.ID, 0, true,
		"%s was revoked by %s%s; its keys are no longer accepted%s",
		out.Name, r.By, upgrade.Detail(r.Reason), also)
	if member && !m.Lost {
		return a.want(model.Transition{Node: m.ID, Want: model.WantLeaving, Lost: true,
			Reason: "revoked by " + r.By + upgrade.Detail(r.Reason)})
	}
	return nil
}

// renewKeys starts the rotation of all members' keys.
func (a *applier) renewKeys(r model.Request) error {
	if !slices.ContainsFunc(slices.Collect(maps.Values(a.s.Members)), func(m model.Member) bool { return !m.Foreign }) {
		return refuse("all members have certificates from an external CA; renew them with that CA " +
			"and replace the files, which the agents reload automatically")
	}
	if on := a.s.Renewal; on != nil {
		return refuse("a key rotation has been in progress since %s; see `ferryman status`", formatTime(on.At))
	}
	a.s.Renewal = &model.Renewal{By: r.By, At: a.at}
	return nil
}

// keys advances the key rotation once every member has finished the current phase.
func (a *applier) keys() error {
	switch late := a.s.Renewing(); {
	case a.s.Renewal == nil:
		return refuse("no key rotation is in progress")
	case len(late) > 0:
		return refuse("the key rotation is waiting for %s", late[0])
	case !a.s.Renewal.Use:
		a.s.Renewal.Use = true
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(a.s.Members)) {
		m := a.s.Members[id]
		a.retireCA(m.Signs) // it could sign for the old keys
		if !m.Foreign {
			m.Keys, m.Next, m.Signs = m.Keys[:min(1, len(m.Keys))], "", ""
			a.s.Members[id] = m
		}
	}
	a.s.Renewal = nil
	a.event("member", model.EventKeysRotated, "", 0, false,
		"key rotation is complete; the old keys are no longer accepted")
	return nil
}
