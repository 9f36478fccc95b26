// Package source is the agent's side of the control API. It parses and validates the desired state
// and verifies its signatures. It also fetches the desired state from a file or over HTTP, and
// sends host requests and status reports to the api-server. Every interaction with the other side
// is bounded in memory and time.
package source
