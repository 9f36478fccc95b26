//go:build lab

package lab

import (
	"errors"
	"fmt"
	"net"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Three hosts lose packets, are far away, and are cut off in one direction only,
// while a client that nobody cuts off writes to every instance. At most one takes
// writes, and nothing that was acknowledged is lost.
func TestLossyNetworksAndOneWayPartitions(t *testing.T) {
	s := newRedisCluster(t)
	s.bootstrapRedis(t)
	s.awaitHealthy(t)
	rec := harness.StartRecorder(t, s.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	s.runWriteScenarios(t, rec, []writeScenario{
		{"a replica's host is slow", s.degradeReplicaNetwork},
		{"the primary's host is slow", s.degradePrimaryNetwork},
		{"the primary's host cannot hear", func(t *testing.T, rec *harness.Recorder) { s.partitionOneWay(t, rec, false) }},
		{"the primary's host cannot send", func(t *testing.T, rec *harness.Recorder) { s.partitionOneWay(t, rec, true) }},
	})
}

// How bad a network is, each way, and for how long.
const (
	badDelay = 50 * time.Millisecond
	badLoss  = "5%"
	badFor   = 20 * time.Second
	cutFor   = 10 * time.Second
)

// degradeNetwork has a host on a bad network for a while, and returns the last report of
// that while.
func (s redisCluster) degradeNetwork(t *testing.T, host string) (seen model.Report) {
	t.Helper()
	s.lab(t, "slow", host, badDelay.String(), badLoss)
	until := time.Now().Add(badFor)
	if took := s.connectTime(t, host); took < 2*badDelay {
		t.Errorf("a connection to %s takes %s, want at least the way there and back, %s", host, took, 2*badDelay)
	}
	harness.Fast.Until(t, "the network was bad for long enough", func() error {
		if r, err := s.report(t.Context()); err == nil {
			seen = r
		}
		if left := time.Until(until); left > 0 {
			return fmt.Errorf("%s more", left)
		}
		return nil
	})
	s.lab(t, "heal")
	return seen
}

// connectTime is how long it takes to connect to a host's agent; attempts that get lost
// do not count.
func (s redisCluster) connectTime(t *testing.T, host string) (took time.Duration) {
	t.Helper()
	harness.Fast.Until(t, "a connection to "+host, func() error {
		began := time.Now()
		c, err := net.DialTimeout("tcp", addressOf(host)+":7440", time.Second)
		if err != nil {
			return err
		}
		took = time.Since(began)
		return c.Close()
	})
	return took
}

// degradeReplicaNetwork is no reason to replace anybody.
func (s redisCluster) degradeReplicaNetwork(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	at := time.Now()
	host := harness.Replicas(before)[0]
	s.degradeNetwork(t, host)
	rec.AwaitWrite(t)
	after := s.awaitHealthy(t)
	if after.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("%s is slow, a replica's host, and it is epoch %d after %d\n%s", host, after.State.Primary.Epoch, before.State.Primary.Epoch, harness.EventLog(after))
	}
	rec.CheckEpochs(t)
	t.Logf("the longest time without a write was %s", s.gapSince(rec, at))
}

// degradePrimaryNetwork may cost the primary its place, once.
func (s redisCluster) degradePrimaryNetwork(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	at := time.Now()
	host := harness.PrimaryHost(before)
	s.degradeNetwork(t, host)
	healed := time.Now()
	after := s.awaitHealthy(t)
	if got, was := after.State.Primary.Epoch, before.State.Primary.Epoch; got > was+1 {
		t.Errorf("while %s was slow, its primary's place changed %d times\n%s", host, got-was, harness.EventLog(after))
	}
	rec.CheckEpochs(t)
	t.Logf("%s of epoch %d after %s of epoch %d; whole %s after it healed; the longest time without a write was %s", harness.PrimaryHost(after), after.State.Primary.Epoch, host,
		before.State.Primary.Epoch, time.Since(healed).Round(100*time.Millisecond), s.gapSince(rec, at))
}

// partitionOneWay has the other hosts and the api-server lose all that the primary's host
// sends them, or the primary's host all that they send.
func (s redisCluster) partitionOneWay(t *testing.T, rec *harness.Recorder, sent bool) {
	before := s.awaitHealthy(t)
	at := time.Now()
	host := harness.PrimaryHost(before)
	for _, other := range append(harness.Replicas(before), "api") {
		if from, to := host, other; sent {
			s.lab(t, "cut", "--one-way", from, to)
		} else {
			s.lab(t, "cut", "--one-way", to, from)
		}
	}
	after := s.awaitNewPrimary(t, rec, before)
	taken := time.Since(at)
	harness.Fast.Until(t, "the cut lasts", func() error {
		if time.Since(at) < cutFor {
			return errors.New("not long enough")
		}
		return nil
	})
	if n := s.lab(t, "heal"); n == "0" {
		t.Error("the cut met no packet")
	}
	healed := time.Now()
	s.awaitRejoin(t, host, after)
	rec.CheckEpochs(t)
	t.Logf("%s took over from %s, after %s; whole %s after it healed; the longest time without a write was %s", harness.PrimaryHost(after), host,
		taken.Round(100*time.Millisecond), time.Since(healed).Round(100*time.Millisecond), s.gapSince(rec, at))
}
