// Package search explores the states that reconcile.Batch and state.Apply can reach on a small
// model of three hosts. It consists of tests; docs/DESIGN.md gives its bounds.
//
// A scenario lists sets of events: desired states, requests and faults. The search is breadth-first
// in the number of events. It injects each event of the next set in every state reached so far, and
// lets concurrent steps finish in every order. Safety is checked on every transition. Once events
// stop, the cluster must converge, or wait for a remedy that its messages name and that works.
//
// States are merged by a key that omits times and most of the step history. Merging can hide a
// failure but cannot invent one, because every reported trace has really been run.
package search
