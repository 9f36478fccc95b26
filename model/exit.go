package model

// Exit statuses by which an agent instructs its supervisor. After any other status, including 0,
// the agent should be restarted too.
const (
	// ExitRestart requests a restart. It is EX_TEMPFAIL in sysexits(3).
	ExitRestart = 75
	// ExitStay requests that the agent stay down, because its node left the cluster or an operator
	// ran `ferryman stop`. It is outside the range of sysexits(3).
	ExitStay = 79
)
