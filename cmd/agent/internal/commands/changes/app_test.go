package changes

import (
	"slices"
	"testing"
)

func TestInsertRules(t *testing.T) {
	rules := []string{"host all all 10.0.0.1/32 reject", "host all shop all cert", "host all shop all reject",
		"local all all reject", "host all all all reject", "host replication all ::1/128 md5"}
	for exists, want := range map[bool]int{false: 0, true: 4} {
		if got := insertRules(rules, []string{"new"}, exists); slices.Index(got, "new") != want || len(got) != len(rules)+1 {
			t.Errorf("role exists: %t: got %q, want the new rule at index %d", exists, got, want)
		}
	}
}
