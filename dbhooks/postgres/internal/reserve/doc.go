// Package reserve keeps one node on the old major version after an upgrade, and feeds it the new
// version's writes by logical replication, so that the upgrade can be undone.
//
// Logical replication carries only the rows of some tables. The reserve therefore gathers evidence
// from the primary at intervals, and once more after the primary has stopped for an undo. It copies
// sequences and passwords from that evidence, and reports every other difference as a loss.
//
// The application comes first. Only tables with a key have their updates published, an event
// trigger withdraws a table that loses its key, and a Sentinel disconnects the reserve from a
// database that is being dropped.
package reserve
