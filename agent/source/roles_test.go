package source_test

import (
	"strings"
	"testing"

	"ferryman/agent/source"
	"ferryman/model"
)

func TestRoles(t *testing.T) {
	t.Parallel()
	const good = `nodes: 3
database:
  engine: ndb
  roles:
    management: {count: 1}
    data: {count: 2, parameters: {DataMemory: 4G}}
    sql: {count: 2, version: host}
`
	d, err := source.Parse([]byte(good), "d.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if got := model.ParametersOf(d.Database.Target().Parameters, "data"); got["DataMemory"] != "4G" {
		t.Errorf("the data role has the parameters %v", got)
	}
	for _, tt := range []struct{ old, new, want string }{
		{"data: {count: 2", "data: {count: 3", "does not divide into node groups of 2 replicas; use 4"},
		{"data: {count: 2", "data: {count: 4, replicas: 4", "need separate hosts"},
		{"data: {count: 2", "data: {count: 9, replicas: 9", "replicas: is 9; expected 1 to"},
		{"management: {count: 1}", "managment: {count: 1}", "did you mean management?"},
		{"    management: {count: 1}\n", "", "database.roles[management]: this role is missing"},
		{"management: {count: 1", "management: {count: 0", "count: is 0; expected 1 to"},
		{"management: {count: 1", "management: {count: 1, replicas: 2", "applies only to the role that stores the data"},
		{"version: host", "allowColocation: true", "applies only to the role that provides the arbitrator"},
		{"count: 2, version: host", `count: 17, parameters: {ndb_cluster_connection_pool: "2"}`, "at most 16 SQL nodes"},
		{"version: host", "version: 9.7.4", "add releases[ndb/9.7.4]"},
		{"DataMemory: 4G", `DataMemory: "4G\nNodeId=7"`, "must not contain line breaks"},
		{"DataMemory: 4G", "NodeId: 7", "database.roles[data].parameters[NodeId]"},
		{"  roles:", "  parameters: {a: b}\n  roles:", "set the parameters of each role"},
		{"  roles:", "  failover: {mode: automatic}\n  roles:", "has no primary"},
		{"nodes: 3", "nodes: 3\nrollout: {maxUnavailable: 2}", "one at a time; use at most 1"},
		{"engine: ndb", "engine: redis", "can only have a count"},
	} {
		_, err := source.Parse([]byte(strings.Replace(good, tt.old, tt.new, 1)), "d.yaml")
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("with %q: got %v, want an error with %q", tt.new, err, tt.want)
		}
	}
}
