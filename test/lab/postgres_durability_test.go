//go:build lab

package lab

import (
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Scenes of TestPostgreSQLOnHosts: what each choice of database.durability promises.

// cutWithoutStandbys cuts off a primary whose commits wait for nobody. What it takes until its
// lease ends is lost: that is told, and its WAL is kept.
func (s postgresSite) cutWithoutStandbys(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	s.cutFromOthers(t, e)
	after := s.whole(t)
	lost := harness.Missing(e.Written(), harness.Accepted, e.Held(t, onNames{}, after))
	if len(lost) == 0 {
		t.Fatal("the primary took no write while it was cut off")
	}
	if told := eventsBetween(before, after); !strings.Contains(told, "MISSING") {
		t.Errorf("%d writes are lost, and no event says so", len(lost))
	}
	aside := instanceOn(after, host).SetAside
	if len(aside) == 0 {
		t.Fatalf("%d writes are lost, and nothing is set aside on %s", len(lost), host)
	}
	s.prints(t, host, "events", "preserved in "+aside[len(aside)-1].Path)
	for _, w := range []harness.Attempt{lost[0], lost[len(lost)-1]} {
		s.run(t, host, "grep -rqF '"+w.Key+"' "+aside[len(aside)-1].Path)
	}
	t.Logf("%d writes of %s are lost", len(lost), lost[len(lost)-1].Answered.Sub(lost[0].Answered))
}

// keepsTheGuarantee loses one standby, the other, and the primary. The one that comes back first
// lacks acknowledged writes, and is not promoted.
func (s postgresSite) keepsTheGuarantee(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host, stale, complete := harness.PrimaryHost(before), harness.Others(before)[0], harness.Others(before)[1]
	staleReturns := s.keepsDown(t, stale)
	e.AwaitWrite(t)
	completeReturns := s.keepsDown(t, complete)
	alone := time.Now()
	s.reports(t, "the status says that writes wait", waitsWith("writes-wait"))
	s.comesTrue(t, host, "select count(*) > 0 from pg_stat_activity where wait_event = 'SyncRep'")
	s.lab(t, "kill", host)
	if slices.ContainsFunc(e.Written(), func(w harness.Attempt) bool { return w.Taken() && w.Sent.After(alone) }) {
		t.Error("a write was acknowledged that no standby had")
	}
	staleReturns()
	s.reports(t, "the cluster has chosen, or cannot", func(r model.Report) bool {
		return harness.PrimaryHost(r) != host || waitsWith("failover-candidate")(r) && instanceOn(r, stale).Running
	})
	completeReturns()
	after := s.succeeded(t, e, before)
	if harness.PrimaryHost(after) == stale {
		t.Errorf("%s became the primary, which lacked what was acknowledged", stale)
	}
	s.lab(t, "start", host)
	s.returned(t, host, after)
}

// keepsWriting loses all standbys. Writes go on, and wait for one again once it streams.
func (s postgresSite) keepsWriting(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host, at := harness.PrimaryHost(before), time.Now()
	var returns []func()
	for _, h := range harness.Others(before) {
		returns = append(returns, s.keepsDown(t, h))
		e.AwaitWrite(t)
	}
	s.prints(t, host, "status", `with only 0 synchronous replicas \(1 configured\) since`)
	e.AwaitWrite(t)
	for _, back := range returns {
		back()
	}
	s.reports(t, "writes wait for a standby", func(r model.Report) bool { return r.State.Primary.SyncReplicas == 1 })
	t.Logf("no write was acknowledged for %s", s.gapSince(e, at))
	s.hostLost(t, e)
}
