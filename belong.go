package ferryman

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"time"
)

// Admission lets whoever holds a key become a member under one name.
type Admission struct {
	Name string `json:"name"`
	Key  string `json:"key"` // fingerprint of the public key
	// Until ends it; a node that left may come back at any time.
	Until time.Time `json:"until,omitzero"`
	// Signs is as in Member, of a node that left.
	Signs string `json:"signs,omitempty"`
}

// Outcast is a node that was thrown out, with all that it can show of itself.
type Outcast struct {
	ID     NodeID    `json:"id"`
	Name   string    `json:"name"`
	Keys   []string  `json:"keys"`
	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
	At     time.Time `json:"at"`
	// Foreign bars the name, too: somebody else's authority may sign another key for it.
	Foreign bool `json:"foreign,omitempty"`
}

// FormatKeys is the first format of the state in which members are known by their keys.
const FormatKeys = 2

// Takes is nil where every agent of the cluster understands a request. One of the release before
// would stop at it in its log, or carry out something else.
func (s State) Takes(r Request) error {
	if r.isControl() && s.Format < FormatControls {
		return fmt.Errorf("%w: an older agent in this cluster does not support this request; "+
			"upgrade all agents first (`ferryman nodes` lists their versions)", ErrRefused)
	}
	what := ""
	switch {
	case r.Revoke:
		what = "revoking a node"
	case r.Kind == RequestKeys:
		what = "rotating keys"
	case r.Kind == RequestDropToken:
		what = "deleting a join token"
	case r.Kind == RequestNote:
		what = "reporting a failed hook"
	case r.Token != nil && r.Token.Node != "":
		what = "a join token for a named node"
	case r.Key != "":
		what = "admitting a node by its key"
	}
	if what == "" || s.Format >= FormatKeys {
		return nil
	}
	return fmt.Errorf("%w: %s requires key-based membership, which an older agent in this cluster does not "+
		"support; upgrade all agents first (`ferryman nodes` lists their versions)",
		ErrRefused, what)
}

// Outcast returns the node that was thrown out and had that key, or bars that name.
func (s State) Outcast(name, key string) (Outcast, bool) {
	i := slices.IndexFunc(s.Outcasts, func(o Outcast) bool { return slices.Contains(o.Keys, key) || o.Foreign && o.Name == name })
	if i < 0 {
		return Outcast{}, false
	}
	return s.Outcasts[i], true
}

// Admits tells whether the holder of a key may become a member of that name now.
func (s State) Admits(name, key string, now time.Time) bool {
	return slices.ContainsFunc(s.Admitted, func(a Admission) bool {
		return a.Key == key && a.Name == name && (a.Until.IsZero() || now.Before(a.Until))
	})
}

// Renewal gives every member a new key. First each tells its next one, so that all know
// old and new; then each uses the new one; then the old ones speak for nobody.
type Renewal struct {
	By string    `json:"by"`
	At time.Time `json:"at"`
	// Use tells that every member's next key is known.
	Use bool `json:"use,omitempty"`
}

// Renewing are the members whose part in a renewal of keys is not done yet: in its first
// half they have told no next key, in the second they do not use it.
func (s State) Renewing() (names []string) {
	for _, m := range s.Members {
		if s.Renewal != nil && !m.Lost && !m.Foreign && (m.Next == "") != s.Renewal.Use {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}

// AllKeys are those that the member is known by, and the one that it is about to take.
func (m Member) AllKeys() []string {
	keys := slices.Clone(m.Keys)
	if m.Next != "" {
		keys = append(keys, m.Next)
	}
	return keys
}

// Keyring is a digest of who belongs and by which keys. A member tells that of what it has on its
// disk: after a restart of all, each listens to those alone until there is a leader.
func (s State) Keyring() string {
	h := sha256.New()
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		if m := s.Members[id]; !m.Lost {
			fmt.Fprintln(h, id, m.Name, m.Address, m.AllKeys())
		}
	}
	return hex.EncodeToString(h.Sum(nil)[:8])
}
