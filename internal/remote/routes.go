package remote

import (
	"time"
)

// The paths of the reference api-server. Operators use them below a cluster's path in the read API,
// and agents below their source.url.
const (
	// PathCalls takes an operator's call, and hands it to a polling agent.
	PathCalls = "/calls"
	// PathDesiredFile reads and replaces the file of the desired state.
	PathDesiredFile = "/desired_file"
	// PathLeaderless takes the report of an agent that has no Raft leader.
	PathLeaderless = "/leaderless"
	// PathGrants lists the Grants, and takes a new one. PathRevocations takes a Revocation, and
	// returns the Grants that it has ended. Below PathServer, they concern all clusters.
	PathGrants      = "/grants"
	PathRevocations = "/revocations"
)

// PathServer precedes the paths that concern the whole server.
const PathServer = "/api/v1"

// PathAdministrators takes an Enrollment, and returns Tokens.
const PathAdministrators = "/api/v1/administrators"

// PathViewerToken lets the administrator read and replace the viewers' token.
const PathViewerToken = "/api/v1/viewer_token"

// PathAdminToken replaces the administrator's token.
const PathAdminToken = "/api/v1/admin_token"

const (
	// PollHold is how long the server holds an agent's poll.
	PollHold = 25 * time.Second
	// MaxRun is how long an agent runs a call, and the server waits for its reply.
	MaxRun = 2 * time.Minute
)

// Delivery is a call that the server hands to an agent. The reply goes to PathCalls/Ticket.
type Delivery struct {
	Ticket string `json:"ticket"`
	Call   Signed `json:"call"`
}

// DesiredFile is the server's file of a desired state.
type DesiredFile struct {
	Name string `json:"name"`
	Text []byte `json:"text"`
	// ReadOnly says why the server will not replace the file, if so.
	ReadOnly string `json:"readOnly,omitempty"`
}

// Replacement asks the server to replace the file, if it still has the Old text.
type Replacement struct {
	Old []byte `json:"old"`
	New []byte `json:"new"`
}

// Leaderless is what an agent reports while it has no Raft leader.
type Leaderless struct {
	Cluster string `json:"cluster"` // its ID
	Node    string `json:"node"`
	// Seconds is how long the agent has had no leader.
	Seconds float64 `json:"seconds"`
	// Databases describes the node's databases, and whether they accept writes.
	Databases string `json:"databases"`
}
