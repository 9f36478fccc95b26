// Package binaries selects the PostgreSQL release of a node and runs its programs.
package binaries
