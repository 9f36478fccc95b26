package recovery

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/agent"
	"ferryman/agent/cluster"
	"ferryman/agent/state/recovery"
	"ferryman/apiserver/fleet"
	"ferryman/model"
)

func TestRemoteRecoveryIsRefused(t *testing.T) {
	t.Parallel()
	alone := func() survey {
		var v agent.Survivor
		v.Status = model.NodeStatus{ID: "n1", Name: "n1", Services: make([]model.ServiceStatus, 1)}
		for _, id := range []string{"n1", "n2", "n3"} {
			v.Servers = append(v.Servers, cluster.Server{ID: id, Suffrage: cluster.Voter})
		}
		return survey{survivors: []agent.Survivor{v}}
	}
	for want, change := range map[string]func(*survey, *agent.Survivor){
		"<nil>":                          func(_ *survey, v *agent.Survivor) { v.RollCall.Running = []string{"n1"} },
		"n2 is the Raft leader":          func(_ *survey, v *agent.Survivor) { v.Peers = map[string]string{"n3": "n2"} },
		"but responds to n1":             func(_ *survey, v *agent.Survivor) { v.Peers = map[string]string{"n3": ""} },
		"n3 still renews the heartbeat":  func(_ *survey, v *agent.Survivor) { v.RollCall.Running = []string{"n3"} },
		"the Raft leader ":               func(s *survey, _ *agent.Survivor) { s.server.Summary.Reported = time.Now() },
		"no surviving host has a databa": func(_ *survey, v *agent.Survivor) { v.Status.Services = nil },
		"n2 still reports": func(s *survey, _ *agent.Survivor) {
			s.server.Summary.Problems = []fleet.Problem{{Code: "no-leader", Node: "n2"}}
		},
		"(2 of 3: n1, n2)": func(s *survey, v *agent.Survivor) {
			second := *v
			second.Status.ID, second.Status.Name = "n2", "n2"
			s.survivors = append(s.survivors, second)
		},
		"the data of node group 1": func(_ *survey, v *agent.Survivor) {
			v.State.Topology = &model.Topology{Created: true, Services: []model.Placement{
				{Group: "0", Host: "n1"}, {Group: "0", Host: "n4"}, {Group: "1", Host: "n2"}, {Group: "1", Host: "n3"}}}
		},
	} {
		s := alone()
		change(&s, &s.survivors[0])
		f, err := s.findings(alone(), "")
		if err = cmp.Or(err, recovery.Judge(f.Evidence).Refusal); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestRecoveryShowsTheRemediesOfLastingWaits(t *testing.T) {
	t.Parallel()
	fix := model.NewRemedy(model.Action{Command: "failover"})
	waits := []model.Wait{{Code: "flapping", Reason: "suspended", Remedy: fix}, {Code: "hosts", Reason: "booting"},
		{Code: "host-kept", Reason: "kept", Remedy: fix}}
	began, now := waitTimes{}, time.Now()
	early, late := began.lastingRemedies(waits, now), began.lastingRemedies(waits, now.Add(remedyPatience))
	if len(early) > 0 || fmt.Sprint(late) != "[suspended]" {
		t.Errorf("got %q, and then %q", early, late)
	}
}
