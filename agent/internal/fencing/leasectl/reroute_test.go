package leasectl

import (
	"testing"
	"time"

	"ferryman/model"
)

func TestFailoverUnblocksCommits(t *testing.T) {
	now := time.Now()
	type ids = []model.NodeID
	for _, test := range []struct {
		name                   string
		replicas, asynchronous ids
		confirmations          int
		want                   bool
	}{
		{"asynchronous replication", ids{"leader", "other"}, nil, 0, false},
		{"either replica confirms", ids{"leader", "other"}, nil, 1, false},
		{"both replicas confirm", ids{"leader", "other"}, nil, 2, true},
		{"only the leader confirms", ids{"leader", "other"}, ids{"other"}, 1, true},
		{"only the other confirms", ids{"leader", "other"}, ids{"leader"}, 1, false},
		{"a new primary would have no replica", ids{"leader"}, nil, 1, false},
	} {
		s := model.State{Members: map[model.NodeID]model.Member{}, Asynchronous: test.asynchronous}
		s.Primary.SyncReplicas = test.confirmations
		for _, id := range test.replicas {
			s.Members[id] = model.Member{ID: id, Services: make([]model.Service, 1)}
		}
		if got := failoverUnblocksCommits(s, "leader", now); got != test.want {
			t.Errorf("%s: got %v, want %v", test.name, got, test.want)
		}
		frozen, suspended := s, s
		frozen.Frozen, suspended.Failovers = &model.Hold{}, []time.Time{now, now, now}
		if failoverUnblocksCommits(frozen, "leader", now) || failoverUnblocksCommits(suspended, "leader", now) {
			t.Errorf("%s: a failover is expected during a freeze or a suspension", test.name)
		}
	}
}
