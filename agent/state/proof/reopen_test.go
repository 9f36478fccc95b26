package proof_test

import (
	"strings"
	"testing"

	"ferryman/agent/state/proof"
	"ferryman/model"
)

func TestWhyNotReopen(t *testing.T) {
	type replicas = map[string]model.Place
	at := func(history string, position uint64) replicas {
		return replicas{"n2:5432": {History: history, Position: position}}
	}
	for _, tt := range []struct {
		name     string
		change   func(*model.State, *model.Instance)
		replicas replicas
		want     string
	}{
		{"no replica responds", nil, nil, ""},
		{"a replica is behind", nil, at("h", 99), ""},
		{"a freeze is in effect", func(s *model.State, _ *model.Instance) { s.Frozen = &model.Hold{} }, at("h", 100), ""},
		{"a replica is ahead", nil, at("h", 101), "n2:5432 has data"},
		{"a replica was promoted by hand", nil, at("other", 100), "n2:5432 has data"},
		{"the suspension has ended", func(s *model.State, _ *model.Instance) { s.Suspension = nil }, nil, "not prepared"},
		{"the database is fenced", func(_ *model.State, in *model.Instance) { in.Fenced = true }, nil, "fenced"},
		{"the data are gone", func(_ *model.State, in *model.Instance) { in.Initialised = false }, nil, "no data"},
		{"the data are older", func(s *model.State, _ *model.Instance) {
			s.Written = model.Written{Epoch: 3, History: "h", Position: 101}
		}, nil, "less data"},
		{"a switchover has begun", func(s *model.State, _ *model.Instance) { s.Switchover = &model.Switchover{} }, nil, "switchover"},
		{"the cluster is paused", func(s *model.State, _ *model.Instance) { s.Unmanaged = &model.Hold{} }, nil, "pause"},
	} {
		s := model.State{Primary: model.Primary{Node: "n1", Epoch: 3, History: "h"}, Suspension: &model.Suspension{Serial: 1}}
		in := model.Instance{Running: true, Initialised: true, Epoch: 3, History: "h", Position: 100}
		if tt.change != nil {
			tt.change(&s, &in)
		}
		if got := proof.WhyNotReopen(s, in, tt.replicas); !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
