// Package monitor observes the local server: through a session if it can, and otherwise through its
// files and processes.
package monitor
