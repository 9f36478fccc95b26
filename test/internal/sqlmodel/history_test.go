package sqlmodel

import (
	"testing"
	"time"
)

func TestMatchAllowsTwoVersionsOnlyDuringACommit(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	with := func(v int) Content { return Content{1: {kind: table, name: "t", rows: map[int]int{1: v}}} }
	var h History
	for _, second := range []int64{10, 20, 30} {
		h = append(h, Version{Change{Content: with(int(second))}, at(second), at(second + 2)})
	}
	for _, test := range []struct {
		from, to int64
		v        int
		want     bool
	}{
		{9, 9, 10, false}, {19, 19, 10, true}, {19, 19, 20, false},
		{21, 21, 10, true}, {21, 21, 20, true}, {21, 21, 30, false},
		{22, 22, 10, false}, {22, 22, 20, true}, {22, 22, 21, false},
		{19, 30, 10, true}, {19, 30, 30, true}, {99, 99, 20, false}, {99, 99, 30, true},
	} {
		if _, err := h.Match(with(test.v).Facts(), at(test.from), at(test.to)); (err == nil) != test.want {
			t.Errorf("value %d from %d to %d: got %v, want a match: %t", test.v, test.from, test.to, err, test.want)
		}
	}
}
