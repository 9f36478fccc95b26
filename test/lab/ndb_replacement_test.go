//go:build lab

package lab

import (
	"errors"
	"slices"
	"testing"
	"time"

	"ferryman/model"
)

// TestNDBReplacement replaces a lost data host, and then a lost management and SQL host. The old
// management host boots again after its replacement. The SQL nodes restart meanwhile, and clients
// that use the health checks must see only temporary errors. The test needs six hosts.
func TestNDBReplacement(t *testing.T) {
	s := newNDBCluster(t)
	s.onEach(t, "mkdir -p /etc/ferryman/agent.d; "+
		"echo 'cluster: {dead_after: 20s, reassign_after: 20s}' >/etc/ferryman/agent.d/dead.yaml",
		labHosts...)
	s.bootstrap(t)
	s.load.balanced.Store(true)
	s.prepare(t, []string{"n6"}, []string{"n5"})
	replace := func(dead, successor string, roles ...string) func(*testing.T) {
		return func(t *testing.T) {
			before, began := s.settle(t, s.version), time.Now()
			s.lab(t, "kill", dead)
			s.await(t, dead+" is unreachable", func(r model.Report) error {
				if m, _ := r.State.Member(dead); r.View.Nodes[m.ID].Reachable {
					return errors.New("a host that joined now would be surplus")
				}
				return nil
			})
			s.join(t, "n2", successor)
			if slices.Contains(roles, "management") { // boot the old host while the data nodes still have its address
				s.await(t, "the management node has moved", func(r model.Report) error {
					if slices.ContainsFunc(r.State.Topology.OfRole("management"), func(p model.Placement) bool {
						return p.Host == dead
					}) {
						return errors.New("it is still placed on " + dead)
					}
					return nil
				})
				s.lab(t, "start", dead)
			}
			after := s.await(t, successor+" has replaced "+dead, func(r model.Report) error {
				if _, member := r.State.Member(dead); member {
					return errors.New(dead + " is still a member")
				}
				return ndbSettled(r)
			})
			t.Logf("replaced in %s", time.Since(began).Round(time.Second))
			for _, role := range roles {
				if got, want := placedOn(t, after, role, successor).ID, placedOn(t, before, role, dead).ID; got != want {
					t.Errorf("the new %s node has ID %d, not %d", role, got, want)
				}
			}
		}
	}
	runScenarios(t,
		scenario{"data host", replace("n3", "n5", "data")},
		scenario{"clients were not disconnected", s.load.expectNoFailures},
		scenario{"management and SQL host", replace("n4", "n6", "management", "sql")},
		scenario{"the new data node has all rows", func(t *testing.T) {
			s.killUnit(t, "n2", ndbUnit("data"))
			s.load.verify(t, "n1", "n6")
		}},
	)
}
