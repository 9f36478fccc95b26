// Package datadir manages a node's data directory: its volumes, its preserved copies, the interlock
// against manual starts, and the persistent state that describes it.
package datadir
