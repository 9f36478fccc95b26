// Package runner executes committed steps on this node and observes the node's services. Each
// attempt runs once: a journal that survives agent restarts records its start and its result. Calls
// never wait for a step; repeating a call returns the step's current state.
package runner
