// Package cluster joins agents into a Raft group. It runs a state machine on hashicorp/raft, runs
// one function at a time while the node is the leader, and allows only safe membership changes. No
// other package depends on raft, its store or its transport.
package cluster
