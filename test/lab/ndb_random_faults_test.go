//go:build lab

package lab

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
	"ferryman/test/internal/random"
)

const ndbDeadAfter = 45 * time.Second

// sqlNodeNames identify the two SQL nodes, whichever hosts run them.
var sqlNodeNames = []string{"first", "second"}

// ndbRandomTest is an ndbCluster whose hosts can be replaced. A replaced host becomes the next
// spare.
type ndbRandomTest struct {
	*ndbCluster
	spareSQL, spareData string
	added               []string // the hosts of the second node group

	mu sync.Mutex // guards sqlHosts against the clients' goroutines
}

func (s *ndbRandomTest) sqlHost(node string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sqlHosts[slices.Index(sqlNodeNames, node)]
}

func (s *ndbRandomTest) hosts() []string {
	return slices.Concat(s.dataHosts[:], s.sqlHosts[:], s.added)
}

// grow adds the second node group, unless it exists.
func (s *ndbRandomTest) grow(t *testing.T, target random.Target) {
	if len(labHosts) < 8 {
		t.Fatal("this action needs eight hosts")
	} else if s.added != nil {
		return
	}
	added := []string{"n7", "n8"}
	for _, host := range added {
		s.reinstall(t, host, false)
	}
	s.addNodeGroup(t, "random", target.Choice%2 == 1, added...)
	s.added = added
}

// hostFaults returns the shared host faults. Those of kind Task must not restart any NDB node.
func (s *ndbRandomTest) hostFaults() []random.Action {
	actions := hostFaults{
		labCluster: s.labCluster, user: "mysql", units: "'ferryman-ndb@*'", dataDir: "/var/lib/ndb", roleHosts: s.hosts,
		copyConfig: `services: [{tier: data, engine: ndb, address: "ADDRESS:11861", data_dir: /shared/copy/db}]`,
	}.actions()
	for i, action := range actions {
		actions[i].Do = func(t *testing.T, target random.Target) {
			// A data node gives up on its peers after this time, and a lookup takes five seconds.
			if action.Name == "slow-dns" && strings.Contains(harness.ReadFile(t, "/run/lab/n2/root"+ndbDesired), "StartPartialTimeout") {
				s.editDesired(t, `StartPartialTimeout: \d+, `, "")
				s.settle(t, s.version)
			}
			s.awaitArbitrator(t)
			before := pids(s.settle(t, s.version))
			action.Do(t, target)
			if after := pids(s.settle(t, s.version)); action.Kind == random.Task && !maps.Equal(after, before) {
				t.Errorf("the processes changed from %v to %v", before, after)
			}
		}
	}
	return actions
}

// partition cuts the link between two hosts. The cut is either too short for NDB to notice, or
// lasts until NDB's arbitration has stopped a node and Ferryman has restarted it.
func (s *ndbRandomTest) partition(t *testing.T, target random.Target) {
	pair := [][2]int{{0, 1}, {0, 2}, {0, 3}, {1, 2}, {1, 3}, {2, 3}}[target.Choice%6]
	duration := []time.Duration{2 * ndbDeadAfter, 10 * time.Second}[target.Choice/6]
	s.awaitArbitrator(t)
	t.Logf("cutting %s from %s for %s", s.hosts()[pair[0]], s.hosts()[pair[1]], duration)
	s.lab(t, "cut", s.hosts()[pair[0]], s.hosts()[pair[1]])
	time.Sleep(duration) // the length of the fault
	s.lab(t, "heal")
}

// hostReturns cuts a host's power and boots it again: at once, after a short time, or after
// Ferryman has declared it dead. No service on another host may restart.
func (s *ndbRandomTest) hostReturns(t *testing.T, target random.Target) {
	host := s.hosts()[target.Choice%4]
	duration := []time.Duration{0, ndbDeadAfter / 2, 3 * ndbDeadAfter / 2}[target.Choice/4]
	s.awaitArbitrator(t)
	before := s.currentReport(t)
	t.Logf("%s is down for %s", host, duration)
	s.lab(t, "kill", host)
	time.Sleep(duration) // the length of the fault
	s.lab(t, "start", host)
	s.await(t, "only the services of "+host+" have restarted", func(r model.Report) error {
		if m, _ := r.State.Member(host); r.View.Nodes[m.ID].Status.BootID == before.View.Nodes[m.ID].Status.BootID {
			return errors.New("its agent has not reported yet")
		}
		if err := ndbSettled(r); err != nil {
			return err
		}
		for _, p := range r.State.Topology.Services {
			if p.Host != host && pids(r)[p.ID] != pids(before)[p.ID] {
				t.Errorf("%s node %d was restarted, although only %s had failed", p.Role, p.ID, host)
			}
		}
		return nil
	})
}

// replacedHostReturns boots a lost host as soon as its node IDs have moved to a spare, or once the
// replacement is complete.
func (s *ndbRandomTest) replacedHostReturns(t *testing.T, target random.Target) {
	if len(labHosts) < 6 {
		t.Fatal("this action needs six hosts")
	}
	i, returnsEarly := target.Choice%4, target.Choice < 8
	lost, member := s.hosts()[i], s.hosts()[(i+2)%4]
	place, spare := &s.dataHosts[i%2], &s.spareData
	if i >= 2 {
		place, spare = &s.sqlHosts[i%2], &s.spareSQL
	}
	s.reinstall(t, *spare, i >= 2)
	s.awaitArbitrator(t)
	t.Logf("%s replaces %s, which returns early: %t", *spare, lost, returnsEarly)
	s.lab(t, "kill", lost)
	s.await(t, lost+" is unreachable", func(r model.Report) error {
		if m, _ := r.State.Member(lost); r.View.Nodes[m.ID].Reachable {
			return errors.New("a host that joined now would be surplus")
		}
		return nil
	})
	s.join(t, member, *spare)
	// Move the clients now, because only the new SQL node serves while the other one restarts.
	s.mu.Lock()
	*place, *spare = *spare, lost
	s.mu.Unlock()
	removed := func(r model.Report) error {
		if _, isMember := r.State.Member(lost); isMember {
			return errors.New("it is still a member")
		}
		return ndbSettled(r)
	}
	s.await(t, lost+" has been replaced", func(r model.Report) error {
		if !returnsEarly {
			return removed(r)
		}
		if slices.ContainsFunc(r.State.Topology.Services, func(p model.Placement) bool { return p.Host == lost }) {
			return errors.New("it still has a node ID")
		}
		return nil
	})
	s.lab(t, "start", lost)
	s.await(t, lost+" has been removed", removed)
}

// reinstall wipes a host, which may have been a member, and prepares it as a spare.
func (s *ndbRandomTest) reinstall(t *testing.T, host string, sql bool) {
	s.run(t, host, `systemctl disable ferryman || true; systemctl kill --signal=KILL 'ferryman*' || true
		systemctl stop 'ferryman*'; userdel mysql || true; rm -rf /var/lib/ndb /var/lib/ferryman/* `+joinFile)
	desired := harness.ReadFile(t, "/run/lab/"+s.dataHosts[0]+"/root"+ndbDesired)
	if sql {
		s.prepare(t, []string{host}, nil)
	} else {
		s.prepare(t, nil, []string{host})
	}
	s.put(t, host, map[string]string{ndbDesired: desired})
	// All of the hosts that the guide lists may have been replaced by now.
	s.run(t, host, fmt.Sprintf(`sed -i 's/^join:.*/join: ["%s:7440"]/' /etc/ferryman/agent.d/node.yaml`,
		strings.Join(s.hosts(), `:7440", "`)))
}

// changeTimeouts replaces the timeouts that decide how NDB reacts to failures. They stay in effect.
func (s *ndbRandomTest) changeTimeouts(t *testing.T, target random.Target) {
	timeouts := []string{
		"StartPartitionedTimeout: 20000",
		"HeartbeatIntervalDbDb: 7000, ArbitrationTimeout: 15000",
		"StartPartialTimeout: 5000, StartFailureTimeout: 90000",
		"StartPartitionedTimeout: 60000, StartPartialTimeout: 1000, HeartbeatIntervalDbDb: 4000",
	}[target.Choice%4]
	t.Log(timeouts)
	s.editDesired(t, `parameters: \{.*DataMemory:`, fmt.Sprintf("parameters: {%s, DataMemory:", timeouts))
}
