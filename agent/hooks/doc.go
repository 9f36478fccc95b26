// Package hooks runs user programs when the state of the local database changes.
//
// It is driven by state, not by events: it compares each service's current state with what each
// program was last told, and reports the difference. Nothing is lost while the agent restarts, and
// several changes in that time are reported as one.
package hooks
