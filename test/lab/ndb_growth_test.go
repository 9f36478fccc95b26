//go:build lab

package lab

import (
	"errors"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestNDBGrowth adds a node group, and removes and adds an SQL node. It needs six hosts.
func TestNDBGrowth(t *testing.T) {
	s := newNDBCluster(t)
	s.bootstrap(t)
	runScenarios(t, scenario{"node group", s.addNodeGroup}, scenario{"SQL nodes", s.scaleSQLNodes})
}

// addNodeGroup kills the agent that redistributes the data, which must then be resumed.
func (s *ndbCluster) addNodeGroup(t *testing.T) {
	began := time.Now()
	s.prepare(t, nil, []string{"n5", "n6"})
	generation := s.editDesired(t, "nodes: 4", "nodes: 6", `count: 2(\s+replicas)`, "count: 4$1")
	s.await(t, "the desired state allows the new hosts", func(r model.Report) error {
		if r.State.Accepted.Document.Generation < generation {
			return errors.New("it has not been accepted")
		}
		return nil
	})
	s.join(t, "n1", "n5", "n6")
	var host string
	s.await(t, "the redistribution has begun", func(r model.Report) error {
		for _, step := range r.State.Ledger {
			if step.Op == model.OpRedistribute {
				host = harness.NameOf(r, step.Node)
				return nil
			}
		}
		return errors.New("not yet")
	})
	s.killUnit(t, host, "ferryman")
	s.settle(t, s.version)
	t.Logf("grown in %s", time.Since(began).Round(time.Second))

	const holders = "SELECT COUNT(DISTINCT node_id) FROM ndbinfo.memory_per_fragment " +
		"WHERE fq_name = 'shop/def/orders' AND fixed_elem_count > 0"
	if got := s.asRoot(t, "n1", holders); got != "4" {
		t.Errorf("%s data nodes hold rows of the table; want 4", got)
	}
	s.load.verify(t)
}

// scaleSQLNodes checks that the number of SQL nodes changes without a restart of any other node.
func (s *ndbCluster) scaleSQLNodes(t *testing.T) {
	before := s.currentReport(t)
	s.editDesired(t, `(sql:\s+count:) 2`, "$1 1")
	s.settle(t, s.version)
	s.editDesired(t, `(sql:\s+count:) 1`, "$1 2")
	after := s.settle(t, s.version)
	var restarted []string
	for _, p := range after.State.Topology.Services {
		if pids(before)[p.ID] != pids(after)[p.ID] {
			restarted = append(restarted, p.Role)
		}
	}
	if got := strings.Join(restarted, " "); got != "sql" {
		t.Errorf("new processes: %s; want one SQL node", got)
	}
	s.load.verify(t)
}
