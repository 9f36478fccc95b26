//go:build lab

package lab

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// maxPowerLoss bounds the age of the commits that a power loss of all hosts may lose. NDB writes a
// global checkpoint every 2 seconds; the rest allows for a loaded machine.
const maxPowerLoss = 20 * time.Second

func TestNDBFailures(t *testing.T) {
	s := newNDBCluster(t)
	s.bootstrap(t)
	runScenarios(t,
		scenario{"no agents", s.withoutAgents},
		scenario{"crashes", s.crashes},
		scenario{"power loss", func(t *testing.T) { s.powerLoss(t, s.version, "n3", "n2", "n4", "n1") }},
	)
}

// withoutAgents checks that NDB keeps accepting writes without agents. It first stops all agents
// but one data host's, and then that one too. Each period is longer than any lease.
func (s *ndbCluster) withoutAgents(t *testing.T) {
	before := pids(s.settle(t, s.version))
	for _, hosts := range [][]string{{"n1", "n3", "n4"}, {"n2"}} {
		s.onEach(t, "systemctl stop ferryman", hosts...)
		stopped := time.Now()
		harness.Slow.Until(t, fmt.Sprint("writes go on without the agents on ", hosts), func() error {
			committed, _ := s.load.snapshot()
			if committed[len(committed)-1].at.Sub(stopped) < 2*model.DefaultLeaseTTL.Std() {
				return errors.New("no late commit yet")
			}
			return checkSQLHealth("n1")
		})
	}
	s.onEach(t, "systemctl start ferryman", labHosts[:4]...)
	if after := pids(s.settle(t, s.version)); fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("the processes changed from %v to %v", before, after)
	}
	s.load.verify(t)
}

// crash kills a node, and waits until it has been started again.
func (s *ndbCluster) crash(t *testing.T, role, host string) {
	t.Helper()
	r := s.currentReport(t)
	p := placedOn(t, r, role, host)
	s.killUnit(t, host, ndbUnit(role))
	s.awaitRestart(t, p, placedInstance(r, p).PID)
}

func (s *ndbCluster) awaitRestart(t *testing.T, p model.Placement, oldPID int) {
	t.Helper()
	s.await(t, fmt.Sprint("node ", p.ID, " has restarted"), func(r model.Report) error {
		if placedInstance(r, p).PID == oldPID {
			return errors.New("the old process is still reported")
		}
		return ndbSettled(r)
	})
}

func (s *ndbCluster) crashes(t *testing.T) {
	for _, node := range [][2]string{{"data", "n2"}, {"management", "n1"}, {"sql", "n4"}} {
		began := time.Now()
		s.crash(t, node[0], node[1])
		t.Logf("the %s node was back after %s", node[0], time.Since(began).Round(time.Second))
	}
	s.load.verify(t)
}

// powerLoss kills the hosts and starts them in the given order. The hardest order has the
// management nodes last.
func (s *ndbCluster) powerLoss(t *testing.T, version string, hosts ...string) {
	lostAt := time.Now()
	for _, h := range hosts {
		s.lab(t, "cut", h) // so that no host sees another fail first
	}
	for _, h := range hosts {
		s.lab(t, "kill", h)
	}
	s.lab(t, "heal")
	for _, h := range hosts {
		s.lab(t, "start", h)
	}
	began := time.Now()
	s.settle(t, version)
	s.load.awaitCommit(t)
	lost, stopped := s.load.missing(t, "n1")
	t.Logf("recovered %s after the last host booted; %d rows lost", time.Since(began).Round(time.Second), len(lost))
	if !stopped {
		t.Error("the canary row survived a power loss, so it cannot detect an outage")
	}
	for _, c := range lost {
		if c.at.Before(lostAt.Add(-maxPowerLoss)) || c.at.After(began) {
			t.Fatalf("a row that was committed at %s is missing; the power failed at %s", c.at, lostAt)
		}
	}
	s.load.forget(lost)
	s.load.armCanary(t)
}
