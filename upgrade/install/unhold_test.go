package install

import (
	"slices"
	"testing"

	"ferryman/model"
)

func TestUnholdKeepsOperatorExclusions(t *testing.T) {
	t.Parallel()
	for before, want := range map[string]string{
		"[main]\n":                         "[main]\nexcludepkgs=\n",
		"[main]\nexclude=kernel*,x\n":      "[main]\nexclude=kernel* x\n",
		"[main]\n[other]\nexclude=redis\n": "[main]\nexcludepkgs=\n[other]\nexclude=redis\n",
	} {
		got, removed := withoutExclusions(withExclusions(before, []model.Package{{Name: "redis"}}), []string{"redis", "absent"})
		if got != want || !slices.Equal(removed, []string{"redis"}) {
			t.Errorf("%q: got %q and %v, want %q", before, got, removed, want)
		}
	}
}
