package wal

import (
	"testing"
)

func TestAncestorHistory(t *testing.T) {
	t.Parallel()
	const first = "1\t0/3000000\tno recovery target specified\n"
	const text = first + "\n2\t0/5000000\tno recovery target specified\n"
	if got := AncestorHistory(text, 2); got != first {
		t.Errorf("timeline 2: got %q, want %q", got, first)
	}
	if got := AncestorHistory(text, 3); got != "" {
		t.Errorf("timeline 3 is no ancestor, but got %q", got)
	}
}
