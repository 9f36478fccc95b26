package source_test

import (
	"strings"
	"testing"

	"ferryman/agent/source"
)

func TestWarnings(t *testing.T) {
	t.Parallel()
	const postgres = "database: {engine: postgresql, parameters: {synchronous_commit: "
	for _, tt := range []struct{ text, want string }{
		{"", ""},
		{"rollout: {stepDeadline: 1h}", "fails after 20m0s"},
		{"rollout: {stepDeadline: 1h, progressDeadline: 30m}", "fails after 30m0s"},
		{"rollout: {stepDeadline: 1h, progressDeadline: 2h}", ""},
		{"rollout: {writeBudget: 90s}", "aborted after 1m0s"},
		{"rollout: {writeBudget: 90s, switchoverTimeout: 3m}", ""},
		{"rollout: {progressDeadline: 1m, switchoverTimeout: 3s}", ""},
		{postgres + "local}, durability: required}", "conflicts with database.durability"},
		{postgres + "local}, durability: local}", ""},
		{postgres + "local}}", ""},
		{postgres + "remote_apply}, durability: required}", ""},
	} {
		doc, err := source.Read([]byte("nodes: 3\n"+tt.text), "desired.yaml")
		if err != nil {
			t.Errorf("%s: got %v, want a valid desired state", tt.text, err)
		}
		got := strings.Join(source.Warnings(doc), "\n")
		if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", tt.text, got, tt.want)
		}
	}
}
