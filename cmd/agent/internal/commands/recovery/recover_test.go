package recovery

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"ferryman/agent"
	"ferryman/agent/cluster"
	"ferryman/agent/state/recovery"
	"ferryman/model"
)

func TestRecoveryOnNodeIsJudged(t *testing.T) {
	t.Parallel()
	of := func(voters ...string) *agent.Recovery {
		r := &agent.Recovery{Self: "n1", Past: cluster.Past{Index: 40, Term: 3}, State: model.State{Cluster: "orders-1a2b", Members: map[model.NodeID]model.Member{"n1": {ID: "n1", Name: "n1"}},
			Primary: model.Primary{Node: "n1", Epoch: 2}}}
		for _, id := range voters {
			r.Past.Servers = append(r.Past.Servers, cluster.Server{ID: id, Suffrage: cluster.Voter})
		}
		return r
	}
	other := func(name string, applied uint64, err error) agent.Other {
		return agent.Other{ID: model.NodeID(name), Name: name, Applied: applied, Err: err}
	}
	gone := errors.New("connection refused")
	leads := other("n2", 0, nil)
	leads.Leads = "n3"
	for _, test := range []struct {
		name   string
		r      *agent.Recovery
		others []agent.Other
		want   string // in the refusal; empty if there is none
		shows  string
	}{
		{"both other voters are unreachable", of("n1", "n2", "n3"), []agent.Other{other("n2", 0, gone), other("n3", 0, gone)}, "", "n2               yes   unreachable"},
		{"two of three voters are reachable", of("n1", "n2", "n3"), []agent.Other{other("n2", 40, nil), other("n3", 0, gone)}, "a majority of the voters is available (2 of 3: n1, n2);", "n2               yes   reachable, has no leader"},
		{"two of five voters are reachable", of("n1", "n2", "n3", "n4", "n5"), []agent.Other{other("n2", 40, nil)}, "", "raft log term 3, entry 40"},
		{"reachable peer has a newer Raft log", of("n1", "n2", "n3", "n4", "n5"), []agent.Other{other("n2", 41, nil)}, "n2 has a newer Raft log than n1 (entry 41)", "primary  n1 (epoch 2), as last known to n1"},
		{"peer reports a leader", of("n1", "n2", "n3", "n4", "n5"), []agent.Other{leads}, "n2 reports that n3 is the Raft leader", "n2               yes   reports n3 as the leader"},
		{"single-node cluster", of("n1"), nil, "a majority of the voters is available (1 of 1", "n1               yes   this host"},
		{"the database's position is shown", of("n1", "n2", "n3"), nil, "", "database LSN 0/1\n"},
		{"backup has no list of voters", of(), []agent.Other{other("n2", 0, gone)}, "", "cluster  orders-1a2b"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			err := recovery.Judge(findOnNode(test.r, "n1", test.others, agent.Sighting{}).Evidence).Refusal
			if (err != nil) != (test.want != "") || err != nil && (!errors.Is(err, model.ErrRefused) || !strings.Contains(err.Error(), test.want)) {
				t.Errorf("got %v, want %q", err, test.want)
			}
			var out bytes.Buffer
			if err := writeRecovery(&out, test.r, "LSN 0/1", test.others); err != nil || !strings.Contains(out.String(), test.shows) {
				t.Errorf("%q is not in\n%s(%v)", test.shows, out.String(), err)
			}
		})
	}
}

func TestRecoveryShowsWhetherThePositionIsExact(t *testing.T) {
	t.Parallel()
	const timeline = "7/2/a"
	for want, test := range map[string]struct {
		in        model.Instance
		tellsDown bool
	}{
		"LSN 0/10 on timeline 2": {model.Instance{Initialised: true, History: timeline, Position: 16}, true},
		"at least position 16 of history h": {
			model.Instance{Running: true, Initialised: true, History: "h", Position: 16, Unproven: 1}, false},
		"position unknown: nothing is listening": {model.Instance{Initialised: true, Reason: "nothing is listening"}, false},
		"empty":                                  {model.Instance{Running: true, Version: "1"}, false},
	} {
		if got := describePosition(test.in, model.Traits{TellsDown: test.tellsDown}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
