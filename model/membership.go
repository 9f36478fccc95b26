package model

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"time"
)

// Admission allows the holder of a key to join under a given name.
type Admission struct {
	Name string `json:"name"`
	Key  string `json:"key"` // fingerprint of the public key
	// Until is when the admission expires. It is zero for a removed node, which may rejoin at any
	// time.
	Until time.Time `json:"until,omitzero"`
	// Signs preserves Member.Signs for a removed node.
	Signs string `json:"signs,omitempty"`
}

// Outcast is a node whose keys were revoked.
type Outcast struct {
	ID     NodeID    `json:"id"`
	Name   string    `json:"name"`
	Keys   []string  `json:"keys"`
	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
	At     time.Time `json:"at"`
	// Foreign marks a node certified by an external CA, which could sign a new key for it. Its name
	// is therefore banned too.
	Foreign bool `json:"foreign,omitempty"`
}

// FormatKeys is the first state format in which members are identified by their keys.
const FormatKeys = 2

// Outcast returns the revoked node that had the key or that bans the name.
func (s State) Outcast(name, key string) (Outcast, bool) {
	i := slices.IndexFunc(s.Outcasts, func(o Outcast) bool { return slices.Contains(o.Keys, key) || o.Foreign && o.Name == name })
	if i < 0 {
		return Outcast{}, false
	}
	return s.Outcasts[i], true
}

// Admits reports whether the holder of key may join under name at the given time.
func (s State) Admits(name, key string, now time.Time) bool {
	return slices.ContainsFunc(s.Admitted, func(a Admission) bool {
		return a.Key == key && a.Name == name && (a.Until.IsZero() || now.Before(a.Until))
	})
}

// FormatRepeatedRenewal is the first state format that has Renewal.Again.
const FormatRepeatedRenewal = 8

// Renewal is a rotation of all members' keys. First each member announces its next key, then each
// starts to use it, and finally the old keys are revoked.
type Renewal struct {
	By string    `json:"by"`
	At time.Time `json:"at"`
	// Use reports that every member's next key is known, so members may start to use them.
	Use bool `json:"use,omitempty"`
	// Again starts another rotation when this one is complete. It requires FormatRepeatedRenewal.
	Again bool `json:"again,omitempty"`
}

// Renewing returns the names of the members that have not finished the current phase of a key
// rotation.
func (s State) Renewing() (names []string) {
	for _, m := range s.Members {
		if s.Renewal != nil && !m.Lost && !m.Foreign && (m.Next == "") != s.Renewal.Use {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}

// AllKeys returns the member's current keys and, during a rotation, its next key.
func (m Member) AllKeys() []string {
	keys := slices.Clone(m.Keys)
	if m.Next != "" {
		keys = append(keys, m.Next)
	}
	return keys
}

// Keyring returns a digest of the members and their keys. Each node reports the digest of its copy
// on disk, because after a restart it trusts only that copy until a leader is elected.
func (s State) Keyring() string {
	h := sha256.New()
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		if m := s.Members[id]; !m.Lost {
			fmt.Fprintln(h, id, m.Name, m.Address, m.AllKeys())
		}
	}
	return hex.EncodeToString(h.Sum(nil)[:8])
}
