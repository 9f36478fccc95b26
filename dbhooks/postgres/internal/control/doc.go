// Package control reads pg_control and the other files that decide how a data directory starts.
package control
