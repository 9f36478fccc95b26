// Package report carries what operations have to say to the operator: notes, progress and lasting
// findings.
package report
