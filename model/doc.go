// Package model defines the types that all parts of the agent share: the desired state, the
// replicated cluster state, the leader's observations, and the steps that the planner derives from
// them. It does no I/O, holds no locks and imports only the standard library.
package model
