package conformance

import (
	"regexp"
	"slices"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/fake"
)

func TestFormerNamesSelectAndExclude(t *testing.T) {
	t.Parallel()
	s := Suite{
		New:     func(dbhooks.Config) dbhooks.Engine { return fake.NewCluster().Engine("db") },
		Without: map[string]string{"ComesBackEmpty": "does not apply"},
	}
	var got []Verdict
	Check(t.Context(), s, regexp.MustCompile("^ComesBackEmpty$"), 1, func(v Verdict) { got = append(got, v) })
	if len(got) != 1 || got[0].Name != "RestartsWithoutData" || !got[0].Skipped ||
		!slices.Contains(got[0].Said, "does not apply") {
		t.Errorf("got %+v, want RestartsWithoutData to be skipped", got)
	}
}
