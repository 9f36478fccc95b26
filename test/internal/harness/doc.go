// Package harness holds what the end-to-end tests, the lab tests and the benchmarks share: clients
// that record every write, checks for split brain and data loss, and conditions to wait for.
package harness
