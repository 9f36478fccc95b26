package rpc

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"ferryman/agent/identity"
	"ferryman/model"
)

// Membership provides the cluster facts that authorization needs.
type Membership interface {
	// MemberByName finds a current member by its name, in this node's own
	// replicated state.
	MemberByName(name string) (id, address string, ok bool)
	// SenderOf returns the sender named in a Raft transport message, or false if there is none.
	SenderOf(message any) (id, address string, ok bool)
	// KeysOf returns the key fingerprints of the named member.
	KeysOf(name string) []string
	// Admits reports whether the holder of a key may ask to join under that name.
	Admits(name, key string) bool
	// Outcast returns the name of the revoked node with that key or name, or "".
	Outcast(name, key string) string
	// Foreign reports whether the named member is also accepted by its external CA's signature.
	Foreign(name string) bool
	// Closed reports whether a CA's signature no longer admits any node.
	Closed(authority string) bool
}

const (
	raftPrefix = "/RaftTransport/"
	// In this stream, only the first message names the sender.
	raftSnapshot = raftPrefix + "InstallSnapshot"
)

// Members authorizes calls by membership. The caller must be a current member, and must be the
// sender named in a Raft message. Only Join is open to any node with a certificate of the cluster.
//
// A node with empty or stale replicated state may not know the leader. It therefore also accepts
// the nodes passed to [Members.Admit].
type Members struct {
	membership Membership

	mu    sync.Mutex
	told  map[string]Node      // by name
	moved map[string]movedNode // by name
}

type movedNode struct {
	Node
	until time.Time
}

// NewMembers returns an authorizer backed by membership.
func NewMembers(membership Membership) *Members { return &Members{membership: membership} }

// Admit sets the nodes that are accepted in addition to the members in the local state. Pass the
// members of a JoinReply from a trusted node. Once this node has caught up, call Admit without
// arguments so that only its own state counts.
func (m *Members) Admit(nodes ...Node) {
	told := make(map[string]Node, len(nodes))
	for _, n := range nodes {
		told[n.Name] = n
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.told = told
}

// AcceptAt accepts a member at an address that the cluster has not recorded, until the given time.
func (m *Members) AcceptAt(n Node, until time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.moved == nil {
		m.moved = map[string]movedNode{}
	}
	m.moved[n.Name] = movedNode{n, until}
}

// Recognizes reports whether the caller of Join, with this name and key, is the member with the ID.
func (m *Members) Recognizes(id model.NodeID, name, key string) bool {
	return m.membership.Outcast(name, key) == "" && (len(m.keys(name)) == 0 || m.ownsKey(name, key)) &&
		slices.ContainsFunc(m.known(name), func(n Node) bool { return n.ID == id })
}

// ExpectAt is an expect function for [DialOptions]. It accepts a node only at its registered
// address.
func (m *Members) ExpectAt(address string, p identity.Peer) error {
	for _, n := range m.known(p.Name) {
		if n.Address == address {
			return nil
		}
	}
	return fmt.Errorf("%w: node %s answered at %s, which is not its registered address", identity.ErrWrongPeer, p.Name, address)
}

// ErrOutcast means that the node was revoked and its key is no longer accepted.
var ErrOutcast = errors.New("this node was revoked from the cluster")

// Judge decides which connections to accept; pass it to identity.Identity.Listen. A member is
// accepted by its key, regardless of its certificate's validity period or issuer. Other nodes may
// connect to ask to join or to learn that they were revoked, but are never called.
func (m *Members) Judge(s identity.Shown) error {
	keys := m.keys(s.Name)
	switch {
	case m.membership.Outcast(s.Name, s.Key) != "":
		if s.Called {
			return fmt.Errorf("%w: %s", ErrOutcast, s.Name)
		}
		return nil
	case slices.Contains(keys, s.Key), !s.Called && m.membership.Admits(s.Name, s.Key):
		return nil
	case m.foreign(s.Name) && s.Doubt == nil && !m.membership.Closed(s.Authority):
		return nil
	case s.Called && len(keys) > 0:
		return fmt.Errorf("%w: the key presented by %s does not match the key registered for that member",
			identity.ErrWrongPeer, s.Name)
	case s.Called && s.Vouched != "" && !m.membership.Closed(s.Vouched):
		return nil // a joining node calls a member with a self-signed renewal
	case s.Doubt != nil:
		return s.Doubt
	case m.membership.Closed(s.Authority):
		return fmt.Errorf("%w: the certificate of %s is from a CA that is no longer trusted, "+
			"because a node that had the CA key was revoked; issue a new certificate "+
			"with `ferryman certs token` or `ferryman certs issue %s`",
			identity.ErrUntrusted, s.Name, s.Name)
	}
	return nil
}

// keys returns the key fingerprints of the named member.
func (m *Members) keys(name string) []string {
	keys := m.membership.KeysOf(name)
	m.mu.Lock()
	defer m.mu.Unlock()
	return append(slices.Clip(keys), strings.FieldsFunc(m.told[name].Keys, func(r rune) bool { return r == ',' })...)
}

// ownsKey reports whether a key that the judge accepted belongs to the named member.
func (m *Members) ownsKey(name, key string) bool {
	return slices.Contains(m.keys(name), key) || m.foreign(name) && !m.membership.Admits(name, key)
}

// foreign reports whether the named member is also accepted by its external CA's signature.
func (m *Members) foreign(name string) bool {
	if m.membership.Foreign(name) {
		return true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.told[name].Foreign
}

// Authorize implements Authorizer.
func (m *Members) Authorize(c Call) error {
	if c.Method == fullMethod(peerService, callJoin) {
		return nil
	}
	if name := m.membership.Outcast(c.Peer.Name, c.Key); name != "" {
		return fmt.Errorf("%w: %s", ErrOutcast, name)
	}
	known := m.known(c.Peer.Name)
	if len(known) == 0 {
		return fmt.Errorf("%w: %s has a certificate of this cluster, but is not in this node's member list",
			model.ErrNotMember, c.Peer.Name)
	}
	if !c.Known && len(m.keys(c.Peer.Name)) > 0 && !m.ownsKey(c.Peer.Name, c.Key) {
		return fmt.Errorf("%w: the key presented by %s does not match the key registered for that member",
			model.ErrNotMember, c.Peer.Name)
	}
	if !strings.HasPrefix(c.Method, raftPrefix) {
		return nil
	}
	id, address, ok := m.membership.SenderOf(c.Message)
	if !ok && c.Method == raftSnapshot && !c.First {
		return nil
	}
	if !ok || id == "" || address == "" {
		return fmt.Errorf("%w: the %s request from node %s does not name its sender", ErrWrongSender, c.Method, c.Peer.Name)
	}
	for _, n := range known {
		if string(n.ID) == id && n.Address == address {
			return nil
		}
	}
	return fmt.Errorf("%w: the %s request came from node %s (ID %s at %s) but claims to be from ID %s at %s",
		ErrWrongSender, c.Method, c.Peer.Name, known[0].ID, known[0].Address, id, address)
}

// known returns the nodes with this name in the local state and among those admitted.
func (m *Members) known(name string) []Node {
	var known []Node
	if id, address, ok := m.membership.MemberByName(name); ok {
		known = append(known, Node{ID: model.NodeID(id), Name: name, Address: address})
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if n, ok := m.told[name]; ok {
		known = append(known, n)
	}
	n, ok := m.moved[name]
	if ok && time.Now().Before(n.until) && slices.ContainsFunc(known, func(k Node) bool { return k.ID == n.ID }) {
		known = append(known, n.Node)
	}
	return known
}
