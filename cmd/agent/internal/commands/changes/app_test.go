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

func TestDefaultNetworkDoesNotWidenAccess(t *testing.T) {
	narrow := []string{"hostssl hr hr 10.1.0.0/16 scram-sha-256"}
	for _, tt := range []struct {
		rules              []string
		keepsAccess, reset bool
		added              int
	}{
		{narrow, true, false, 0}, {nil, true, true, 0}, {nil, true, false, 1}, {narrow, false, true, 1},
		{[]string{"host hr hr samenet scram-sha-256"}, false, false, 0},
	} {
		a := appCreator{name: "hr", networks: []string{"samenet"}, reset: tt.reset}
		if got := a.missingRules(tt.rules, "hostssl", tt.keepsAccess); len(got) != tt.added {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}
