// Package report passes information from operations to the operator: notes, progress and persistent
// findings.
package report
