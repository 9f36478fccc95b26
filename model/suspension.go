package model

// FormatSuspension is the first state format that has State.Suspension, and in which the leader
// acknowledges the announced stop of an agent.
const FormatSuspension = 8

// The transitions around announced stops of agents. They require FormatSuspension.
const (
	TransitionSuspend         TransitionKind = "suspend"          // begin a Suspension, for Reason
	TransitionEndSuspension   TransitionKind = "end-suspension"   // enough agents are back
	TransitionAcknowledgeStop TransitionKind = "acknowledge-stop" // Node's agent of BootID may exit
)

// Suspension is a period in which the primary must serve without a Raft leader, because agents were
// stopped on purpose. It has no lease then, and the default durability is local.
type Suspension struct {
	// Serial distinguishes this suspension from earlier ones. It is never zero.
	Serial uint64 `json:"serial"`
	// Reason says which stops have caused it.
	Reason string `json:"reason"`
}

// StopsEndQuorum reports whether voters are in maintenance, and too few of the others are running
// for a quorum without them.
func (v View) StopsEndQuorum(s *State, isRunning func(NodeView) bool) bool {
	stopping, running := 0, 0
	for id, suffrage := range v.Raft {
		switch {
		case suffrage != Voter:
		case s.Members[id].Want == WantMaintenance:
			stopping++
		case isRunning(v.Nodes[id]):
			running++
		}
	}
	return stopping > 0 && running <= v.Voters()/2
}

// IsStopAcknowledged reports whether the leader has found that the databases can do without the
// agent of m, which has announced its stop.
func (m Member) IsStopAcknowledged() bool { return m.Maintenance != nil && m.Maintenance.Acknowledged }
