package model

import "slices"

// The requests behind `ferryman pause` and `ferryman resume`. They require FormatControls.
// RequestPause and RequestResume concern only rollouts.
const (
	RequestUnmanage RequestKind = "pause-management"
	RequestManage   RequestKind = "resume-management"
)

// Resumption accompanies RequestManage. If the request has a Node when it is committed, that node
// becomes the primary of a new epoch.
type Resumption struct {
	// Authoritative declares that the data of the request's Node replace those of all other nodes.
	Authoritative bool `json:"authoritative,omitempty"`
	// Force resumes although nodes are unreachable, or have data that the primary may lack.
	Force bool `json:"force,omitempty"`
	// History is the timeline or replication ID of Node. The leader fills it in.
	History string `json:"history,omitempty"`
}

// IsSuperseded reports whether a node's data are obsolete: an operator has declared another node's
// data authoritative, or a restore or major upgrade has yet to replace them.
func (s State) IsSuperseded(id NodeID) bool { return slices.Contains(s.Superseded, id) }
