package edit

import (
	"strings"
	"testing"
)

func TestAssign(t *testing.T) {
	const flow = "nodes: 3 # why\ndatabase: {engine: redis}\n"
	for _, tt := range []struct {
		text   string
		change Assignment
		want   string
	}{
		{flow, Assignment{Key: "nodes", Value: "5"}, "nodes: 5 # why\ndatabase: {engine: redis}\n"},
		{flow, Assignment{Key: "database.version", Value: "8.10"}, `{engine: redis, version: "8.10"}`},
		{flow, Assignment{Key: "database.parameters.a.b-c", Value: "x, y: {z} # w"}, `parameters: {a.b-c: 'x, y: {z} # w'}`},
		{flow, Assignment{Key: "database.engine", Remove: true}, "database: {}\n"},
		{flow, Assignment{Key: "backups.every", Remove: true}, flow},
		{flow, Assignment{Key: "nodeSettings.db1.example.com.neverPromote", Value: "true"},
			"nodeSettings:\n  db1.example.com:\n    neverPromote: true\n"},
		{flow, Assignment{Key: "releases.redis/8.0.1", Value: "{package: {name: r}}"}, "releases:\n  redis/8.0.1: {package: {name: r}}\n"},
		{flow, Assignment{Key: "database.roles.sql.parameters.a.b", Value: "1"}, `roles: {sql: {parameters: {a.b: "1"}}}`},
		{"nodes: 3\nrollout:\n", Assignment{Key: "rollout.bake", Value: "1s"}, "rollout:\n  bake: 1s\n"},
		{`{"nodes": 3}`, Assignment{Key: "paused", Value: "true"}, "{\n  \"nodes\": 3,\n  \"paused\": true\n}\n"},
		{flow, Assignment{Key: "database.engnie", Value: "x"}, "no such key"},
		{flow, Assignment{Key: "nodes.count", Value: "1"}, "no such key"},
		{flow, Assignment{Key: "nodes", Value: "{"}, "not YAML"},
		{"", Assignment{Key: "nodes", Value: "1"}, "no readable desired state"},
	} {
		got, err := Assign([]byte(tt.text), []Assignment{tt.change})
		if err != nil {
			got = []byte(err.Error())
		}
		if !strings.Contains(string(got), tt.want) {
			t.Errorf("%+v: got %q, want %q", tt.change, got, tt.want)
		}
	}
}
