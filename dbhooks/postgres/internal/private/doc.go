// Package private runs PostgreSQL servers that only this agent can reach. Such a server has a
// socket in a directory of its own and no TCP port. It reads none of the host's configuration, runs
// no background workers and archives nothing, so it touches nothing outside its data directory.
package private
