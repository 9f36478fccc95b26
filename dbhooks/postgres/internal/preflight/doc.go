// Package preflight finds out, without changing anything, what would make a promotion, an adoption
// or a start with other parameters fail.
package preflight
