// Package sandbox runs a cluster of real processes in a temporary directory: an api-server, agents,
// their databases and a client that keeps writing. It implements package demo, and the end-to-end
// tests and benchmarks build their clusters with it.
package sandbox
