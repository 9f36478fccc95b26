package peers

import (
	"slices"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/state"
	"ferryman/model"
)

// Directory answers the questions of rpc.Members from the replicated state.
type Directory struct{ Store *state.Store }

// member finds a member by name. It skips lost members, whose names may have been reused.
func member(s model.State, name string) (model.Member, bool) {
	for _, m := range s.Members {
		if m.Name == name && !m.Lost {
			return m, true
		}
	}
	return model.Member{}, false
}

func (d Directory) state() model.State {
	s, _ := d.Store.State()
	return s
}

// MemberByName returns the ID and address of the named member.
func (d Directory) MemberByName(name string) (id, address string, ok bool) {
	m, ok := member(d.state(), name)
	return string(m.ID), m.Address, ok
}

// KeysOf returns the keys of the named member, or of a node that a recovery left out. The leader
// contacts those nodes to detect a second cluster.
func (d Directory) KeysOf(name string) []string {
	s := d.state()
	if m, ok := member(s, name); ok {
		return m.AllKeys()
	}
	if s.Recovered != nil {
		for _, former := range s.Recovered.Without {
			if former.Name == name {
				return former.Keys
			}
		}
	}
	return nil
}

// Admits reports whether a new node with this name and key may join.
func (d Directory) Admits(name, key string) bool { return d.state().Admits(name, key, time.Now()) }

// Outcast returns the name of the revoked node that matches, or "".
func (d Directory) Outcast(name, key string) string {
	revoked, _ := d.state().Outcast(name, key)
	return revoked.Name
}

// Foreign reports whether the named member's certificate comes from an external CA.
func (d Directory) Foreign(name string) bool {
	m, _ := member(d.state(), name)
	return m.Foreign
}

// Closed reports whether the cluster no longer trusts a CA.
func (d Directory) Closed(authority string) bool { return slices.Contains(d.state().Closed, authority) }

// SenderOf returns the sender of a Raft message.
func (Directory) SenderOf(message any) (id, address string, ok bool) {
	return cluster.SenderOf(message)
}
