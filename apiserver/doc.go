// Package apiserver is the reference api-server. It serves the desired state from a watched file,
// creates and removes hosts at the request of the Raft leader, stores the leader's status reports,
// and serves release files. It never connects to an agent, and agents need it only when the cluster
// is to change.
package apiserver
