// Package serverconf generates the server's configuration, checks it in dry runs, and makes the
// server load it.
package serverconf
