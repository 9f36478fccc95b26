package model

// HandBackReason is the reason of the pause and the freeze that `ferryman hand-back` requests.
// Commands and states before FormatConsents have no other mark for them, so it never changes.
const HandBackReason = "the cluster is being handed back to its operator"

// IsHandBack reports whether r is the pause or the freeze of `ferryman hand-back`.
func (r Request) IsHandBack() bool { return r.HandBack || r.Reason == HandBackReason }

// IsHandingBack reports whether `ferryman hand-back` has frozen the paused cluster. That forbids a
// resume, and tells hosts that are handed back later, perhaps without a quorum, that no agent will
// act.
func (s State) IsHandingBack() bool {
	return s.Unmanaged != nil && s.Frozen != nil && (s.Frozen.HandBack || s.Frozen.Reason == HandBackReason)
}
