package state

import (
	"maps"
	"slices"
	"time"

	"ferryman"
)

// joinWithin is how much longer than its token a newcomer may take to join: its agent
// is started after it got its certificate, perhaps by a person.
const joinWithin = 24 * time.Hour

// keepAdmitted bounds the admissions; nodes that left come back by them.
const keepAdmitted = 256

// admit lets the holder of a key become a member.
func (a *applier) admit(name, key string, until time.Time) error {
	if name == "" || key == "" {
		return refuse("a newcomer needs a name and a key")
	}
	if o, out := a.s.Outcast(name, key); out {
		if !slices.Contains(o.Keys, key) {
			return refuse("the name %s was thrown out with its node; choose another one", name)
		}
		return refuse("this key was thrown out with %s", o.Name)
	}
	a.admitted(ferryman.Admission{Name: name, Key: key, Until: until})
	return nil
}

func (a *applier) admitted(n ferryman.Admission) {
	kept := slices.DeleteFunc(slices.Clone(a.s.Admitted), func(o ferryman.Admission) bool {
		return o.Key == n.Key || !o.Until.IsZero() && a.at.After(o.Until)
	})
	a.s.Admitted = append(kept[max(0, len(kept)+1-keepAdmitted):], n)
}

// castOut throws a node out, or one that left before: its keys speak for nobody any
// more, and neither does what it could have made with what is on its disk: tokens, the
// admissions of newcomers, and certificates of an authority whose key it had.
func (a *applier) castOut(r ferryman.Request) error {
	out := ferryman.Outcast{Name: r.Node, By: r.By, Reason: r.Reason, At: a.at}
	signs := ""
	m, member := a.s.Member(r.Node)
	if member {
		if m.ID == a.s.Primary.Node {
			return refuse("%s is the primary; run `ferryman switchover` first, or "+
				"`ferryman failover --primary-is-dead` if it is unreachable", m.Name)
		}
		out.ID, out.Name, out.Keys, out.Foreign, signs = m.ID, m.Name, m.AllKeys(), m.Foreign, m.Signs
	}
	for _, n := range a.s.Admitted {
		if n.Name == out.Name || slices.Contains(out.Keys, n.Key) {
			out.Keys = append(slices.Clip(out.Keys), n.Key)
			if n.Signs != "" {
				signs = n.Signs
			}
		}
	}
	if !member && len(out.Keys) == 0 {
		return refuse("there is no node %q, and none of that name left lately; `ferryman nodes` lists them. If it left under the first release, `ferryman certs rotate` shuts out what it has on its disk", r.Node)
	}
	if signs != "" {
		for _, o := range a.s.Members {
			if o.ID != m.ID && !o.Lost && len(o.Keys) == 0 {
				return refuse("%s has not told its key yet, and would be shut out as well; wait until `ferryman nodes` shows it healthy, or let it leave first", o.Name)
			}
		}
		if !slices.Contains(a.s.Closed, signs) {
			a.s.Closed = append(slices.Clip(a.s.Closed), signs)
		}
	}
	slices.Sort(out.Keys)
	out.Keys = slices.Compact(out.Keys)
	a.s.Admitted = slices.DeleteFunc(slices.Clone(a.s.Admitted), func(n ferryman.Admission) bool {
		return !n.Until.IsZero() || slices.Contains(out.Keys, n.Key)
	})
	dropped := len(a.s.Tokens)
	a.s.Tokens = nil
	a.s.Outcasts = append(slices.Clip(a.s.Outcasts), out)
	a.event("member", ferryman.EventMemberRevoked, out.ID, 0, true, "%s was thrown out by %s%s: nobody listens to its keys any more%s", out.Name, r.By, because(r.Reason), also(signs != "", dropped))
	if member && !m.Lost {
		return a.want(ferryman.Transition{Node: m.ID, Want: ferryman.WantLeaving, Lost: true, Reason: "thrown out by " + r.By + because(r.Reason)})
	}
	return nil
}

// also says what else was closed with an outcast.
func also(authority bool, tokens int) (text string) {
	if tokens > 0 {
		text += "; open join tokens were dropped"
	}
	if authority {
		text += "; certificates that were made beforehand admit nobody any more, as it had the authority's key"
	}
	return text
}

// renewKeys begins the renewal of all members' keys.
func (a *applier) renewKeys(r ferryman.Request) error {
	if !slices.ContainsFunc(slices.Collect(maps.Values(a.s.Members)), func(m ferryman.Member) bool { return !m.Foreign }) {
		return refuse("the certificates of all members are of an authority that is not Ferryman's; renew them there, and replace the files: the agents take the new ones by themselves")
	}
	if on := a.s.Renewal; on != nil {
		return refuse("the members' keys are being renewed since %s; `ferryman status` says what that waits for", on.At.UTC().Format(time.DateTime+" MST"))
	}
	a.s.Renewal = &ferryman.Renewal{By: r.By, At: a.at}
	return nil
}

// keys gets the renewal of keys on, once every member did its part.
func (a *applier) keys() error {
	switch late := a.s.Renewing(); {
	case a.s.Renewal == nil:
		return refuse("no keys are being renewed")
	case len(late) > 0:
		return refuse("%s has not done its part", late[0])
	case !a.s.Renewal.Use:
		a.s.Renewal = &ferryman.Renewal{By: a.s.Renewal.By, At: a.s.Renewal.At, Use: true}
		return nil
	}
	for id, m := range a.s.Members {
		// The authority that could sign for the old ones goes with them.
		if m.Signs != "" && !slices.Contains(a.s.Closed, m.Signs) {
			a.s.Closed = append(slices.Clip(a.s.Closed), m.Signs)
		}
		if m.Foreign {
			continue
		}
		m.Keys, m.Next, m.Signs = m.Keys[:min(1, len(m.Keys))], "", ""
		a.s.Members[id] = m
	}
	a.s.Renewal = nil
	a.event("member", ferryman.EventKeysRotated, "", 0, false, "every member has a new key; the old ones speak for nobody")
	return nil
}
