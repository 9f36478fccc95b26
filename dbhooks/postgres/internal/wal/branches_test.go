package wal

import (
	"slices"
	"testing"
)

// PostgreSQL 15 wrote this history after a recovery along timeline 31 that stopped on timeline 28.
func TestHistoryOfARecoveryThatStoppedOnAnAncestor(t *testing.T) {
	got := ParseBranches("27\t0/5F000A0\tno recovery target specified\n\n" +
		"28\t0/B60EEF0\tno recovery target specified\n\n" +
		"31\t0/97180E8\tbefore 2026-12-29 08:43:52.654367+00\n\n" +
		"40\t0/98000A0\tno recovery target specified\n")
	if want := []Branch{{27, 0x5F000A0}, {28, 0x97180E8}, {31, 0x97180E8}, {40, 0x98000A0}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
