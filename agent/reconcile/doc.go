// Package reconcile is the Raft leader's loop. It observes the nodes, asks the planner what to do,
// commits the decision and dispatches the open steps. Everything that a new leader needs is in the
// replicated state.
package reconcile
