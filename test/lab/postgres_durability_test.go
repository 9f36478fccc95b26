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

// Scenarios of TestPostgreSQLOnHosts: the guarantees of each value of database.durability.

// partitionAsyncPrimary partitions a primary with asynchronous replication. The writes that it
// accepts until its lease expires are lost. An event must report the loss, and their WAL must be
// preserved.
func (s postgresCluster) partitionAsyncPrimary(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	s.partitionFromPeers(t, rec)
	after := s.awaitHealthy(t)
	lost := harness.MissingWrites(rec.Written(), harness.Accepted, rec.ReadBack(t, postgresReader{}, after))
	if len(lost) == 0 {
		t.Fatal("the primary accepted no write while it was partitioned")
	}
	if events := eventsBetween(before, after); !strings.Contains(events, "MISSING") {
		t.Errorf("%d writes are lost, and no event says so", len(lost))
	}
	aside := instanceOn(after, host).SetAside
	if len(aside) == 0 {
		t.Fatalf("%d writes are lost, and no data was preserved on %s", len(lost), host)
	}
	s.awaitOutput(t, host, "events", "preserved in "+aside[len(aside)-1].Path)
	for _, w := range []harness.Attempt{lost[0], lost[len(lost)-1]} {
		s.run(t, host, "grep -rqF '"+w.Key+"' "+aside[len(aside)-1].Path)
	}
	t.Logf("%d writes, accepted over %s, are lost", len(lost), lost[len(lost)-1].Answered.Sub(lost[0].Answered))
}

// loseStandbysWhenRequired loses one standby, then the other, then the primary. The standby that
// returns first lacks acknowledged writes, and must not be promoted.
func (s postgresCluster) loseStandbysWhenRequired(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host, stale, complete := harness.PrimaryHost(before), harness.Replicas(before)[0], harness.Replicas(before)[1]
	staleReturns := s.keepDatabaseDown(t, stale)
	rec.AwaitWrite(t)
	completeReturns := s.keepDatabaseDown(t, complete)
	alone := time.Now()
	s.await(t, "the status says that writes wait", harness.WaitsWith("writes-wait"))
	s.awaitSQL(t, host, "select count(*) > 0 from pg_stat_activity where wait_event = 'SyncRep'")
	s.lab(t, "kill", host)
	if slices.ContainsFunc(rec.Written(), func(w harness.Attempt) bool { return w.Succeeded() && w.Sent.After(alone) }) {
		t.Error("a write was acknowledged that no standby had")
	}
	staleReturns()
	s.await(t, "the failover promotes a node or waits for a candidate", harness.Holds(func(r model.Report) bool {
		return harness.PrimaryHost(r) != host || harness.WaitsWith("failover-candidate")(r) == nil && instanceOn(r, stale).Running
	}))
	completeReturns()
	after := s.awaitConfirmedFailover(t, rec, before)
	if harness.PrimaryHost(after) == stale {
		t.Errorf("%s was promoted although it lacked acknowledged writes", stale)
	}
	s.lab(t, "start", host)
	s.awaitRejoin(t, host, after)
}

// loseStandbysWhenPreferred loses all standbys. Writes must continue, and become synchronous again
// once a standby streams.
func (s postgresCluster) loseStandbysWhenPreferred(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host, at := harness.PrimaryHost(before), time.Now()
	var returns []func()
	for _, h := range harness.Replicas(before) {
		returns = append(returns, s.keepDatabaseDown(t, h))
		rec.AwaitWrite(t)
	}
	s.awaitOutput(t, host, "status", `with only 0 synchronous replicas \(1 configured\) since`)
	rec.AwaitWrite(t)
	for _, back := range returns {
		back()
	}
	s.await(t, "writes wait for a standby", harness.Holds(func(r model.Report) bool { return r.State.Primary.SyncReplicas == 1 }))
	t.Logf("no write was acknowledged for %s", s.gapSince(rec, at))
	s.losePrimaryHost(t, rec)
}
