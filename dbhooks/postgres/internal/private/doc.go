// Package private runs PostgreSQL servers that only this agent can reach, for major upgrades and
// for restored copies. Such a server has a socket in a directory of its own and no TCP port, and
// reads none of the host's configuration.
package private
