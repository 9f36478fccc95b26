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
		"member with its current key":                                      {node: "n1", key: "one"},
		"member with its key and an expired certificate":                   {node: "n1", key: "one", doubt: refused},
		"member with its previous key":                                     {node: "n1", key: "older", doubt: refused},
		"member's name with an unknown key":                                {node: "n1", key: "other", answers: identity.ErrWrongPeer},
		"member's name with an unknown key and an unverified certificate":  {node: "n1", key: "other", doubt: refused, calls: refused, answers: identity.ErrWrongPeer},
		"member's key under another name":                                  {node: "n2", key: "one", doubt: refused, calls: refused, answers: refused},
		"member without a recorded key":                                    {node: "n2", key: "any"},
		"member without a recorded key and with an unverified certificate": {node: "n2", key: "any", doubt: refused, calls: refused, answers: refused},
		"joining node with an admitted key":                                {node: "n4", key: "new", doubt: refused, answers: refused},
		"joining node that was announced to this node":                     {node: "n5", key: "told", doubt: refused},
		"joining node with a CA-signed certificate":                        {node: "n6", key: "any"},
		"non-member that self-renewed a CA-signed certificate":             {node: "n6", key: "any", doubt: refused, vouched: "ca", calls: refused},
		"non-member that self-renewed after the CA lost trust":             {node: "n6", key: "any", doubt: refused, vouched: "ca", closed: true, calls: refused, answers: refused},
		"non-member signed by a CA that is no longer trusted":              {node: "n6", key: "any", closed: true, calls: identity.ErrUntrusted, answers: identity.ErrUntrusted},
		"member with its key after the CA lost trust":                      {node: "n1", key: "one", closed: true},
		"member with a new key from an external CA":                        {node: "n8", key: "renewed"},
		"announced node with a new key from an external CA":                {node: "n9", key: "renewed"},
		"member with a new key that the external CA did not sign":          {node: "n8", key: "renewed", doubt: refused, calls: refused, answers: identity.ErrWrongPeer},
		"member with a new key from an external CA that lost trust":        {node: "n8", key: "renewed", closed: true, calls: identity.ErrUntrusted, answers: identity.ErrWrongPeer},
		"revoked node may connect to learn of its revocation":              {node: "n3", key: "stolen", answers: rpc.ErrOutcast},
		"revoked key under another name":                                   {node: "n7", key: "stolen", answers: rpc.ErrOutcast},
	} {
		m.close(tt.closed)
		shown := identity.Shown{Cluster: "orders", Name: tt.node, Key: tt.key, Authority: "ca", Doubt: tt.doubt, Vouched: tt.vouched}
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
		t.Errorf("a connection that was opened with a previous key: %v", err)
	}
	for name, tt := range map[string]struct {
		node, key, method string
		want              error
	}{
		"a member":                       {"n1", "one", status, nil},
		"member's name with another key": {"n1", "other", status, model.ErrNotMember},
		"join under a member's name with another key": {"n1", "other", join, nil},
		"key renewed by an external CA":               {"n8", "renewed", status, nil},
		"revoked":                                     {"n3", "stolen", status, rpc.ErrOutcast},
		"revoked node calls Join":                     {"n3", "stolen", join, nil}, // so that it learns of its revocation
		"revoked key under a member's name":           {"n2", "stolen", status, rpc.ErrOutcast},
	} {
		err := members.Authorize(rpc.Call{Peer: identity.Peer{Cluster: "orders", Name: tt.node}, Key: tt.key, Method: tt.method, First: true})
		if !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
}
