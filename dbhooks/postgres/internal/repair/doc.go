// Package repair gives a node usable data, with pg_rewind or a new copy, and preserves what it had.
package repair
