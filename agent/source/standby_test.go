package source_test

import (
	"strings"
	"testing"

	"ferryman"
	"ferryman/agent/source"
)

func TestStandbyBlock(t *testing.T) {
	t.Parallel()
	type promotion = ferryman.StandbyPromotion
	sources := []string{"db1.east:5432", "[2001:db8::1]:5432"}
	for _, c := range []struct {
		engine string
		block  ferryman.StandbyPolicy
		want   string
	}{
		{"postgresql", ferryman.StandbyPolicy{Sources: sources, Promote: &promotion{At: "7/2/ab@0/5000148"}}, ""},
		{"redis", ferryman.StandbyPolicy{Sources: sources}, "supports standby clusters"},
		{"postgresql", ferryman.StandbyPolicy{}, "needs sources"},
		{"postgresql", ferryman.StandbyPolicy{Sources: []string{"db1"}}, "HOST:PORT"},
		{"postgresql", ferryman.StandbyPolicy{Sources: []string{"a,b:5432"}}, "HOST:PORT"},
		{"postgresql", ferryman.StandbyPolicy{Promote: &promotion{}}, "needs either `at`"},
		{"postgresql", ferryman.StandbyPolicy{Promote: &promotion{At: "0/5000148"}}, "is not a replication position"},
		{"postgresql", ferryman.StandbyPolicy{Promote: &promotion{At: "7/2/ab@0/5000148", Attempt: 1}}, "applies only to"},
		{"postgresql", ferryman.StandbyPolicy{Demote: true, Promote: &promotion{AcceptDataLoss: true}}, "keep only one"},
	} {
		err := source.Validate(ferryman.Document{Nodes: 3, Database: ferryman.Database{Engine: c.engine}, Standby: &c.block})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s with %+v: got %v, want %q", c.engine, c.block, err, c.want)
		}
	}
}
