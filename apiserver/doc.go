// Package apiserver is the reference api-server, for one cluster or a fleet of them. It serves
// desired states from watched files, creates and removes hosts at the request of each Raft leader,
// stores the leaders' status reports for the dashboard and other readers, and serves release files.
// It never connects to an agent, and agents need it only when their cluster is to change.
package apiserver
