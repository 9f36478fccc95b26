//go:build lab

package lab

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestNDBBadInput checks that invalid changes are refused without restarting any process, and that
// Ferryman reports why a data node cannot start.
func TestNDBBadInput(t *testing.T) {
	s := newNDBCluster(t)
	s.prepare(t, []string{"n1", "n4"}, []string{"n2", "n3"})
	s.run(t, "n3", "mount -t tmpfs -o size=400M,uid=$(id -u mysql) data /var/lib/ndb/data")
	s.firewall(t, "add")
	s.startAgents(t, "n2", "n3", "n4")
	s.awaitClosedPath(t, "n2", "n3")
	s.firewall(t, "del")
	s.settle(t, s.version)
	s.run(t, "n1", s.guide(t, "Connecting", 2)[0])
	s.load = startSQLLoad(t, "n1", "n4")
	before := pids(s.settle(t, s.version))

	refused := func(parameter, reason string) func(*testing.T) {
		return func(t *testing.T) {
			s.editDesired(t, "DataMemory: 40M", parameter)
			s.await(t, "the cause is reported", func(r model.Report) error {
				if text := fmt.Sprint(r.Decision.Waits, harness.EventLog(r)); !strings.Contains(text, reason) {
					return errors.New("not yet")
				}
				return nil
			})
			s.editDesired(t, parameter, "DataMemory: 40M")
			if after := pids(s.settle(t, s.version)); fmt.Sprint(after) != fmt.Sprint(before) {
				t.Errorf("the processes changed from %v to %v", before, after)
			}
		}
	}
	runScenarios(t,
		scenario{"misspelled parameter", refused("DataMemroy: 50M", "did you mean DataMemory")},
		scenario{"more memory than the host has", refused("DataMemory: 8000G", "of memory, but this host has")},
		scenario{"change that needs a restore", refused("DataMemory: 40M, Diskless: 1", "without an outage")},
		scenario{"arbitration off", refused("DataMemory: 40M, Arbitration: Disabled", "turn arbitration off")},
		scenario{"closed port and unknown name", s.closedPort},
		scenario{"full disk", s.fullDisk},
	)
}

// firewall adds or deletes rules that close the data nodes' port between n2 and n3.
func (s *ndbCluster) firewall(t *testing.T, verb string) {
	for from, to := range map[string]string{"n2": "n3", "n3": "n2"} {
		s.runLocally(t, fmt.Sprintf("ip -n %s rule %s to %s ipproto tcp dport 11860 prohibit", from, verb, addressOf(to)))
	}
}

// awaitClosedPath waits until the status names both hosts and the port.
func (s *ndbCluster) awaitClosedPath(t *testing.T, from, to string) {
	began, report := time.Now(), regexp.MustCompile(from+` cannot connect to data node \d at `+to+":11860")
	s.await(t, "the closed path is reported", func(model.Report) error {
		if out := s.ferryman(t, "n1", "status || true"); !report.MatchString(strings.Join(strings.Fields(out), " ")) {
			return errors.New("not yet")
		}
		return nil
	})
	t.Logf("the closed path was reported after %s", time.Since(began).Round(time.Second))
}

// closedPort restarts n3's data node behind a firewall, and while it cannot resolve the name of n4.
func (s *ndbCluster) closedPort(t *testing.T) {
	r := s.currentReport(t)
	victim := placedOn(t, r, "data", "n3")
	s.run(t, "n3", "cp /etc/hosts /run/hosts; grep -v ' n4$' /run/hosts >/etc/hosts")
	s.firewall(t, "add")
	s.killUnit(t, "n3", ndbUnit("data"))
	s.awaitClosedPath(t, "n3", "n2")
	s.firewall(t, "del")
	old := placedInstance(r, victim).PID
	s.await(t, "the data node runs without that name", harness.Holds(func(r model.Report) bool {
		in := placedInstance(r, victim)
		return in.Healthy && in.PID != old
	}))
	s.run(t, "n3", "cat /run/hosts >/etc/hosts") // only now can it reach the management node on n4
	s.awaitRestart(t, victim, old)
	s.load.verify(t)
}

// fullDisk fills the disk of n3's data node until that node exits, and then frees it.
func (s *ndbCluster) fullDisk(t *testing.T) {
	r := s.currentReport(t)
	victim, peer := placedOn(t, r, "data", "n3"), placedOn(t, r, "data", "n2")
	s.run(t, "n3", "fallocate -l $(($(df -B1 --output=avail /var/lib/ndb/data | tail -1) - 50000000)) /var/lib/ndb/data/ballast")
	s.await(t, "the healthy data node may not restart", func(r model.Report) error {
		if d := placedInstance(r, victim).Detail; d == nil || d.Disk.Free >= 64<<20 {
			return errors.New("the lack of space is not reported yet")
		}
		return nil
	})
	if out, err := s.try("n1", "ferryman", "restart", "n2"); err == nil || !strings.Contains(out, "of free space") {
		t.Fatalf("the restart of the peer was not refused: %v: %s", err, out)
	}
	s.run(t, "n3", "cat /dev/zero >>/var/lib/ndb/data/ballast 2>/dev/null || true")
	s.ndbMgm(t, "ALL DUMP 7099") // starts a local checkpoint
	s.await(t, "the full disk is reported", func(r model.Report) error {
		in := placedInstance(r, victim)
		if in.Running || !strings.Contains(in.Reason, "is full") {
			return errors.New(in.Reason)
		}
		return nil
	})
	s.load.verify(t)
	s.run(t, "n3", "rm /var/lib/ndb/data/ballast")
	if after := s.settle(t, s.version); placedInstance(after, peer).PID != placedInstance(r, peer).PID {
		t.Error("the healthy data node was restarted")
	}
	s.load.verify(t)
}

// brokenRelease upgrades to a release whose data node passes the preflight check but cannot start.
// The services must return to the given version, which is empty for the host's programs.
func (s *ndbCluster) brokenRelease(t *testing.T, version string) {
	s.runLocally(t, `cd /run/lab/.shared; mkdir -p broken/bin
		printf '#!/bin/sh\ncase "$*" in *--version*) echo ndb-`+s.next+`;; *) exit 1;; esac\n' >broken/bin/ndbmtd
		chmod 755 broken/bin/ndbmtd
		tar -c --exclude=./bin/ndbmtd -C "$0/ndb-`+s.next+`" . -f broken.tar; tar -rf broken.tar -C broken bin/ndbmtd
		gzip -1 <broken.tar >ndb-`+s.next+`.tar.gz; rm broken.tar`)
	before := pids(s.currentReport(t))
	s.beginUpgrade(t)
	r := s.settle(t, version)
	if show := s.ndbMgm(t, "SHOW"); strings.Contains(show, "ndb-"+s.next) {
		t.Errorf("a node still runs %s:\n%s", s.next, show)
	}
	if pp := r.State.Rollout.Part(model.PartDatabase); pp.Status != model.PartReverted {
		t.Errorf("the rollout is %s, not reverted: %s", pp.Status, pp.Reason)
	}
	restarted := map[string]int{}
	for _, p := range r.State.Topology.Services {
		if placedInstance(r, p).PID != before[p.ID] {
			restarted[p.Role]++
		}
	}
	if restarted["data"] != 1 || restarted["sql"] != 0 {
		t.Errorf("restarted nodes by role: %v; want one data node and no SQL node", restarted)
	}
	s.load.verify(t)
}
