// Package archiving tracks WAL archiving, and keeps the archive complete across a change of
// primary.
package archiving
