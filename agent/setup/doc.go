// Package setup prepares a host for the agent, as root. It selects the agent's user, installs the
// drop-in that makes the database start read-only, and lets the agent control the database's unit.
//
// The files depend only on the agent's configuration and have fixed names, so setup can be repeated
// and can be undone without a configuration.
package setup
