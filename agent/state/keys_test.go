package state_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/state"
)

// keyed is three members that are known by their keys; n1, the founder, had the
// authority's key on its disk.
func keyed(t *testing.T) ferryman.State {
	t.Helper()
	s := running(t)
	for id, m := range s.Members {
		m.Keys = []string{"key-" + m.Name}
		if m.Name == "n1" {
			m.Signs = "authority"
		}
		s.Members[id] = m
	}
	return s
}

func TestBelonging(t *testing.T) {
	t.Parallel()
	throw := func(node string) command {
		return ask(ferryman.RequestLeave, func(r *request) { r.Node, r.Revoke, r.Reason = node, true, "stolen" })
	}
	admit := func(name, key string) command {
		return ask(ferryman.RequestAdmit, func(r *request) { r.Node, r.Key, r.For = name, key, ferryman.Duration(time.Hour) })
	}
	token := func(kind ferryman.RequestKind) command {
		return ask(kind, func(r *request) {
			r.TokenID, r.Key, r.Token = "a", "key-n4", &ferryman.Token{Hash: "h", Expires: t0.Add(2 * time.Hour)}
		})
	}
	run := keyed(t)
	primary := run.Members[run.Primary.Node].Name
	old := keyed(t)
	old.Format = 1
	untold := keyed(t)
	n2 := untold.Members["id-n2"]
	n2.Keys = nil
	untold.Members["id-n2"] = n2
	away := apply(t, run, ask(ferryman.RequestSwitchover, func(r *request) { r.Node = "n2" }))
	away.Primary.Node, away.Switchover = "id-n2", nil
	untold.Primary.Node = "id-n2"
	thrown := apply(t, run, throw("n3"))
	try(t, []row{
		{"throw a replica out", run, throw("n3"), ""},
		{"throw the primary out", run, throw(primary), "run `ferryman switchover` first"},
		{"throw nobody out", run, throw("n9"), "\"n9\" is neither a member nor a recently removed node (see `ferryman nodes`)"},
		{"throw out among older agents", old, throw("n3"), "is not supported by an older agent in this cluster"},
		{"throw out who could sign, while one has told no key", untold, throw("n1"), "n2 has not registered its key yet and would be locked out too"},
		{"throw it out twice", thrown, throw("n3"), ""},
		{"admit a key", run, admit("n4", "key-n4"), ""},
		{"admit among older agents", old, admit("n4", "key-n4"), "is not supported by an older agent in this cluster"},
		{"admit no key", run, admit("n4", ""), "a joining node needs a name and a public key"},
		{"admit the key of a revoked node", thrown, admit("n4", "key-n3"), "this key belongs to revoked node n3"},
		{"take a token back", apply(t, run, token(ferryman.RequestToken)), token(ferryman.RequestDropToken), ""},
		{"take one back among older agents", old, token(ferryman.RequestDropToken), "is not supported by an older agent in this cluster"},
		{"take one back that is not there", run, token(ferryman.RequestDropToken), "certs tokens"},
	})

	// What agents of an older release would stop at does not get into their log.
	if _, err := state.Encode(old, throw("n3")); !errors.Is(err, ferryman.ErrRefused) {
		t.Errorf("throw out among older agents: it is proposed (%v)", err)
	}
	if _, err := state.Encode(old, ask(ferryman.RequestLeave, func(r *request) { r.Node = "n3" })); err != nil {
		t.Errorf("a plain leave among older agents: %v", err)
	}

	open := apply(t, away, token(ferryman.RequestToken), admit("n4", "key-n4"))
	if !open.Admits("n4", "key-n4", t0) || open.Admits("n5", "key-n4", t0) || open.Admits("n4", "key-n4", t0.Add(3*time.Hour)) {
		t.Errorf("admitted: %+v", open.Admitted)
	}
	s := apply(t, open, throw("n1"))
	if o, ok := s.Outcast("", "key-n1"); !ok || o.Name != "n1" || o.Reason != "stolen" {
		t.Errorf("outcasts: %+v", s.Outcasts)
	}
	if !slices.Equal(s.Closed, []string{"authority"}) || len(s.Tokens) != 0 || len(s.Admitted) != 0 {
		t.Errorf("closed %v, tokens %v, admitted %v; want what n1 could have made gone", s.Closed, s.Tokens, s.Admitted)
	}
	if m := s.Members["id-n1"]; m.Want != ferryman.WantLeaving || !m.Lost {
		t.Errorf("n1 is %+v, want it to leave as a lost one", m)
	}

	// Who only left comes back with its key, until it is thrown out after all.
	gone := moves(change{Kind: ferryman.MoveForget, Node: "id-n3"})
	left := apply(t, run, ask(ferryman.RequestLeave, func(r *request) { r.Node = "n3" }), gone)
	if !left.Admits("n3", "key-n3", t0.Add(1000*time.Hour)) {
		t.Errorf("who left is not admitted: %+v", left.Admitted)
	}
	if s := apply(t, left, throw("n3")); s.Admits("n3", "key-n3", t0) || len(s.Outcasts) != 1 || s.Outcasts[0].Keys[0] != "key-n3" {
		t.Errorf("thrown out after it left: admitted %+v, outcasts %+v", s.Admitted, s.Outcasts)
	}
	if s := apply(t, thrown, gone); s.Admits("n3", "key-n3", t0) {
		t.Error("who was thrown out is admitted again once it is forgotten")
	}
}

// Where somebody else's authority signs, a name that was thrown out stays out with any key, and
// the keys are not ours to renew.
func TestAnAuthorityOfSomebodyElse(t *testing.T) {
	t.Parallel()
	s := keyed(t)
	for id, m := range s.Members {
		m.Foreign = true
		s.Members[id] = m
	}
	thrown := apply(t, s, ask(ferryman.RequestLeave, func(r *request) { r.Node, r.Revoke = "n3", true }))
	if o, out := thrown.Outcast("n3", "renewed"); !out || o.Name != "n3" {
		t.Errorf("n3 with a renewed key: %+v, %t, want it thrown out", o, out)
	}
	try(t, []row{
		{"admit the name again", thrown, ask(ferryman.RequestAdmit, func(r *request) { r.Node, r.Key = "n3", "renewed" }), "the name n3 belongs to a revoked node"},
		{"renew the keys of all", s, ask(ferryman.RequestKeys, nil), "all members have certificates from an external CA"},
	})
}

func TestKeysAreRenewedInHalves(t *testing.T) {
	t.Parallel()
	begin, on := ask(ferryman.RequestKeys, nil), moves(change{Kind: ferryman.MoveKeys})
	with := func(s ferryman.State, change func(*ferryman.Member)) ferryman.State {
		s = apply(t, s)
		members := map[ferryman.NodeID]ferryman.Member{}
		for id, m := range s.Members {
			change(&m)
			members[id] = m
		}
		s.Members = members
		return s
	}
	begun := apply(t, keyed(t), begin)
	told := with(begun, func(m *ferryman.Member) { m.Next = "next-" + m.Name })
	thrown := apply(t, told, ask(ferryman.RequestLeave, func(r *request) { r.Node, r.Revoke = "n3", true }), moves(change{Kind: ferryman.MoveForget, Node: "id-n3"}))
	if _, out := thrown.Outcast("", "next-n3"); !out || thrown.Admits("n3", "next-n3", t0) {
		t.Errorf("n3 was thrown out, and not the key that it was about to take: %+v", thrown.Outcasts)
	}
	using := apply(t, told, on)
	turned := with(using, func(m *ferryman.Member) { m.Keys, m.Next = []string{m.Next, m.Keys[0]}, "" })
	old := keyed(t)
	old.Format = 1
	try(t, []row{
		{"begin", keyed(t), begin, ""},
		{"begin twice", begun, begin, "a key rotation has been in progress since 2026-01-01 12:00:11 UTC"},
		{"begin among older agents", old, begin, "is not supported by an older agent in this cluster"},
		{"go on before all have told theirs", begun, on, "the key rotation is waiting for n1"},
		{"go on once they have", told, on, ""},
		{"end before all use theirs", using, on, "the key rotation is waiting for n1"},
		{"end once they do", turned, on, ""},
		{"go on with nothing", keyed(t), on, "no key rotation is in progress"},
	})
	s := apply(t, turned, on)
	if m := s.Members["id-n1"]; s.Renewal != nil || !slices.Equal(m.Keys, []string{"next-n1"}) || !slices.Equal(s.Closed, []string{"authority"}) {
		t.Errorf("it ended with %+v, closed %v", m, s.Closed)
	}
}
