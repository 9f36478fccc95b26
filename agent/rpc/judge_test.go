package rpc_test

import (
	"errors"
	"testing"

	"ferryman/agent/identity"
	"ferryman/agent/rpc"
	"ferryman/model"
)

// Checks which peers are accepted as callers and as servers.
func TestPeerAuthorization(t *testing.T) {
	t.Parallel()
	m := &membership{outcasts: map[string]string{"stolen": "n3"}, admitted: map[string]string{"new": "n4"}}
	m.set(rpc.Node{ID: "id1", Name: "n1", Keys: "one,older"}, rpc.Node{ID: "id2", Name: "n2"}, rpc.Node{ID: "id8", Name: "n8", Keys: "eight", Foreign: true})
	members := rpc.NewMembers(m)
	members.Admit(rpc.Node{ID: "id5", Name: "n5", Keys: "told"}, rpc.Node{ID: "id9", Name: "n9", Keys: "nine", Foreign: true})
	refused := errors.New("doubtful")
	for name, tt := range map[string]struct {
		node, key      string
		doubt          error
		vouched        string
		closed         bool
		calls, answers error // the result when the peer calls and when it is called
	}{
		"a member by its key":                    {node: "n1", key: "one"},
		"expired certificate":                    {node: "n1", key: "one", doubt: refused},
		"by the key before":                      {node: "n1", key: "older", doubt: refused},
		"its name with another key":              {node: "n1", key: "other", answers: identity.ErrWrongPeer},
		"and a doubtful certificate":             {node: "n1", key: "other", doubt: refused, calls: refused, answers: identity.ErrWrongPeer},
		"its key under another name":             {node: "n2", key: "one", doubt: refused, calls: refused, answers: refused},
		"a member without a key":                 {node: "n2", key: "any"},
		"whose certificate is doubtful":          {node: "n2", key: "any", doubt: refused, calls: refused, answers: refused},
		"a newcomer with a key":                  {node: "n4", key: "new", doubt: refused, answers: refused},
		"who was named to this node":             {node: "n5", key: "told", doubt: refused},
		"a newcomer by the authority":            {node: "n6", key: "any"},
		"one that renewed what it had signed":    {node: "n6", key: "any", doubt: refused, vouched: "ca", calls: refused},
		"which was closed since":                 {node: "n6", key: "any", doubt: refused, vouched: "ca", closed: true, calls: refused, answers: refused},
		"one that is no longer trusted":          {node: "n6", key: "any", closed: true, calls: identity.ErrUntrusted, answers: identity.ErrUntrusted},
		"a member, although that is closed":      {node: "n1", key: "one", closed: true},
		"somebody else's authority renewed it":   {node: "n8", key: "renewed"},
		"also of one who was named to this node": {node: "n9", key: "renewed"},
		"but not what it did not sign":           {node: "n8", key: "renewed", doubt: refused, calls: refused, answers: identity.ErrWrongPeer},
		"and not once it is no longer trusted":   {node: "n8", key: "renewed", closed: true, calls: identity.ErrUntrusted, answers: identity.ErrWrongPeer},
		"revoked: may connect to learn that":     {node: "n3", key: "stolen", answers: rpc.ErrOutcast},
		"revoked, under another name":            {node: "n7", key: "stolen", answers: rpc.ErrOutcast},
	} {
		m.close(tt.closed)
		shown := identity.Shown{Peer: identity.Peer{Cluster: "orders", Name: tt.node}, Key: tt.key, Authority: "ca", Doubt: tt.doubt, Vouched: tt.vouched}
		if err := members.Judge(shown); !errors.Is(err, tt.calls) {
			t.Errorf("%s calls: %v, want %v", name, err, tt.calls)
		}
		shown.Called = true
		if err := members.Judge(shown); !errors.Is(err, tt.answers) {
			t.Errorf("%s answers: %v, want %v", name, err, tt.answers)
		}
	}
	m.close(false)

	const status, join = "/ferryman.Peer/Status", "/ferryman.Peer/Join"
	if err := members.Authorize(rpc.Call{Peer: identity.Peer{Cluster: "orders", Name: "n1"}, Key: "gone", Known: true, Method: status, First: true}); err != nil {
		t.Errorf("a connection that was made with the key before: %v", err)
	}
	for name, tt := range map[string]struct {
		node, key, method string
		want              error
	}{
		"a member":                  {"n1", "one", status, nil},
		"another key":               {"n1", "other", status, model.ErrNotMember},
		"another key that joins":    {"n1", "other", join, nil},
		"renewed by its authority":  {"n8", "renewed", status, nil},
		"revoked":                   {"n3", "stolen", status, rpc.ErrOutcast},
		"revoked, and joins":        {"n3", "stolen", join, nil}, // so that it learns of its revocation
		"revoked, as somebody else": {"n2", "stolen", status, rpc.ErrOutcast},
	} {
		err := members.Authorize(rpc.Call{Peer: identity.Peer{Cluster: "orders", Name: tt.node}, Key: tt.key, Method: tt.method, First: true})
		if !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
}
