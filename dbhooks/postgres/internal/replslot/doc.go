// Package replslot names the members' replication slots, and holds the rules for retaining and
// synchronizing slots. It does no I/O.
package replslot
