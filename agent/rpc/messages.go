package rpc

import (
	"time"

	"ferryman"
)

// Node is where a node is found.
type Node struct {
	ID      ferryman.NodeID `json:"id"`
	Name    string          `json:"name"`
	Address string          `json:"address"` // of its peer port, host:port
	// Keys are the fingerprints that it is known by, with commas between them; none in
	// a cluster of the release before.
	Keys string `json:"keys,omitempty"`
	// Foreign is as in ferryman.Member.
	Foreign bool `json:"foreign,omitempty"`
}

// StatusRequest asks for a node's status once it is another than Since, or when
// Wait is over; a Wait of zero asks for it now.
type StatusRequest struct {
	Since uint64            `json:"since"`
	Wait  ferryman.Duration `json:"wait"`
}

// StepRef points to a step's intent in the replicated state: what to do is read
// there, never taken from the call.
type StepRef struct {
	Step  uint64 `json:"step"`
	Index uint64 `json:"index"` // the log index that holds the intent
	Term  uint64 `json:"term"`  // the caller's
	// Told is what the step's After came to, while that is not committed.
	Told *ferryman.Place `json:"told,omitempty"`
}

// RenewRequest asks for the primary's lease.
type RenewRequest struct {
	Epoch uint64 `json:"epoch"`
}

// RenewReply is a grant. It runs from when the request was sent.
type RenewReply struct {
	Length ferryman.Duration `json:"length"`
}

// JoinRequest is a node that wants to be a member, or tells that its address
// has changed. The caller's certificate must bear the same name.
type JoinRequest struct {
	ID               ferryman.NodeID    `json:"id"`
	Name             string             `json:"name"`
	Address          string             `json:"address"`
	Zone             string             `json:"zone,omitempty"`
	Witness          bool               `json:"witness,omitempty"`
	LeaveOnTerminate bool               `json:"leaveOnTerminate,omitempty"`
	Services         []ferryman.Service `json:"services,omitempty"`
	BootID           string             `json:"bootID"`
	Version          string             `json:"version"` // of the agent
	Format           uint32             `json:"format"`  // of replicated state, the newest it understands
	// Signs is the authority, by fingerprint, whose key is on the node's disk.
	Signs string `json:"signs,omitempty"`
	// Next is the key that the node will use, while keys are renewed.
	Next string `json:"next,omitempty"`
	// Foreign tells that the node's certificate is of an authority that is not Ferryman's.
	Foreign bool `json:"foreign,omitempty"`
	// Ask tells that the node only wants to know who leads, and whether it is a member.
	Ask bool `json:"ask,omitempty"`
}

// JoinReply tells a node which cluster answered, and whom to listen to until
// its own replicated state says so.
type JoinReply struct {
	Cluster string `json:"cluster"`
	Members []Node `json:"members"`
	// Index is how far the log went then: a state that holds it names them as well. Zero
	// from an agent of the release before.
	Index uint64 `json:"index,omitempty"`
	// Joined tells that the node is a member now. If it is not, the node asks
	// again.
	Joined bool `json:"joined"`
	// Left tells that the node was a member and left for good: it must end.
	Left string `json:"left,omitempty"`
	// Leads names the leader that the answering node knows, and Recovered is when its
	// cluster was recovered, for who only asks.
	Leads     string    `json:"leads,omitempty"`
	Recovered time.Time `json:"recovered,omitzero"`
}

// EnrollRequest asks for a certificate with a join token.
type EnrollRequest struct {
	// Token is whole, as printed. Only a server that the token's authority signed gets it.
	Token   string `json:"token,omitempty"`
	Name    string `json:"name"`
	Request []byte `json:"request"` // PEM
	// TokenID and Proof stand for the token where members are known by their keys: see
	// identity.Proof. The newcomer is then known by the key of Request.
	TokenID string `json:"tokenID,omitempty"`
	Proof   []byte `json:"proof,omitempty"`
}

// EnrollReply makes the caller a node of the cluster.
type EnrollReply struct {
	CACertificate []byte `json:"caCertificate"` // PEM, as the others
	// Where members are known by their keys, these are they, with the proof that the
	// answer comes from one.
	Cluster string `json:"cluster,omitempty"`
	Members []Node `json:"members,omitempty"`
	Proof   []byte `json:"proof,omitempty"`
	// In a cluster of the release before, every member can sign, with the CA's key.
	Certificate []byte `json:"certificate,omitempty"`
	CAKey       []byte `json:"caKey,omitempty"`
}

// String keeps the key out of logs.
func (EnrollReply) String() string { return "certificate and CA" }

// TokenRequest asks for a join token that ends after TTL.
type TokenRequest struct {
	TTL ferryman.Duration `json:"ttl"`
	// Node is the only name that it admits; empty for any.
	Node string `json:"node,omitempty"`
}

// StopRequest asks the agent to end as on SIGTERM: its node stays a member, in
// maintenance for For (zero is the agent's default).
type StopRequest struct {
	Reason string            `json:"reason,omitempty"`
	For    ferryman.Duration `json:"for,omitempty"`
}

// DiscardRequest names what is to be removed of what was set aside, by its paths.
type DiscardRequest struct {
	Paths []string `json:"paths"`
}

// LocalReport is what a node knows by itself, also while there is no leader.
type LocalReport struct {
	Status ferryman.NodeStatus `json:"status"`
	State  ferryman.State      `json:"state"`
	Leader Node                `json:"leader,omitzero"` // empty while none is known
	// LeaderContact is when this node last heard from a leader.
	LeaderContact time.Time `json:"leaderContact,omitzero"`
}

// DebugReport is what an agent knows of its own insides.
type DebugReport struct {
	// Raft are Raft's own statistics, Servers its configuration on this node.
	Raft    map[string]string `json:"raft"`
	Servers []RaftServer      `json:"servers"`
	// Goroutines is what each of them does now.
	Goroutines string `json:"goroutines,omitempty"`
}

// RaftServer is one node of the Raft group.
type RaftServer struct {
	Node
	Suffrage ferryman.Suffrage `json:"suffrage"`
}

// none is the answer of a call that has nothing to say.
type none struct{}
