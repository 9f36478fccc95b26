package model

// A temporary host is a member that the provisioner has created to verify a backup, because no node
// has room for a copy. It is recorded as a witness without services, so that nothing replicates to
// it, waits for it or sends clients to it. It never gets a vote.

// TransitionTemporary makes Node, which has just joined, a temporary host. It requires
// FormatInPlace.
const TransitionTemporary TransitionKind = "temporary"

// IsTemporary reports whether m is a temporary host.
func (m Member) IsTemporary() bool { return len(m.Verifies) > 0 }

// AsTemporary returns the record of a temporary host whose agent describes itself as m.
func (m Member) AsTemporary() Member {
	m.Witness, m.Services, m.Verifies = true, nil, m.Services
	return m
}

// AsDeclared returns m as its agent describes itself.
func (m Member) AsDeclared() Member {
	if m.IsTemporary() {
		m.Witness, m.Services, m.Verifies = false, m.Verifies, nil
	}
	return m
}

// For returns s as the member m reports it. The service of a temporary host is never started, and
// must not be taken for a database that is down.
func (s NodeStatus) For(m Member) NodeStatus {
	if m.IsTemporary() && len(s.Services) > 0 {
		s.Verifier, s.Services = &s.Services[0], nil
	}
	return s
}
