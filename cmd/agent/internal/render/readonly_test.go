package render_test

import (
	"strings"
	"testing"

	"ferryman/cmd/agent/internal/render"
)

func TestFirstLineShowsReadOnlyDefault(t *testing.T) {
	t.Parallel()
	r := healthy()
	r.View.Nodes["a1"].Status.Services[0].Instance.Warnings = []string{
		"default_transaction_read_only is on"}
	var out strings.Builder
	err := render.Status(&out, r, render.Options{})
	if err != nil || !strings.HasPrefix(out.String(), "Writes  READ-ONLY by default on n1") {
		t.Errorf("got %q, %v", out.String(), err)
	}
}
