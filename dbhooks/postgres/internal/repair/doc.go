// Package repair replaces a node's unusable data by pg_rewind or a clone, and preserves the old
// data.
package repair
