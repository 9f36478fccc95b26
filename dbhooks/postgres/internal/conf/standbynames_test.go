package conf

import (
	"slices"
	"strings"
	"testing"

	"ferryman/model"
)

func TestParseStandbyNames(t *testing.T) {
	t.Parallel()
	for names, want := range map[string]struct {
		replicas int
		of       string
	}{
		"": {0, ""}, " ": {0, ""}, "*": {1, "*"}, "a, b": {1, "a b"}, `"a(b)"`: {1, "a(b)"}, "ANY 1 (*)": {1, "*"}, "any 2(a,b, c)": {2, "a b c"},
		"FIRST 3 (a, b, c)": {3, "a b c"}, "2 (a, b)": {2, "a b"}, `"a""b", ""`: {1, `a"b `}, `ANY 1 ("n1:5432", "[::1]:5")`: {1, "n1:5432 [::1]:5"},
	} {
		if got, of := ParseStandbyNames(names); got != want.replicas || strings.Join(of, " ") != want.of {
			t.Errorf("%q: got %d of %q, want %d of %q", names, got, of, want.replicas, want.of)
		}
	}
}

func FuzzParseStandbyNames(f *testing.F) {
	f.Add("(", `a"b`)
	f.Fuzz(func(t *testing.T, names, addr string) {
		ParseStandbyNames(names)
		if len(addr) > longestName {
			return
		}
		to, err := NewSyncSetting(&model.Sync{Replicas: 2, Of: []string{addr, "n1:5432"}})
		if err != nil {
			t.Fatal(err)
		}
		if n, of := ParseStandbyNames(to.Names); n != 2 || !slices.Equal(of, []string{addr, "n1:5432"}) {
			t.Errorf("%s: read as %d of %q", to.Names, n, of)
		}
	})
}
