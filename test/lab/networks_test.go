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

// Hosts suffer packet loss, latency and one-way partitions, while a client that reaches all of them
// writes to each. There must be no split brain and no loss of acknowledged writes.
func TestLossyNetworksAndOneWayPartitions(t *testing.T) {
	s := newRedisCluster(t)
	s.bootstrapRedis(t)
	s.awaitHealthy(t)
	rec := harness.StartRecorder(t, s.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	s.runWriteScenarios(t, rec, []writeScenario{
		{"a replica's host is slow", s.degradeReplicaNetwork},
		{"the primary's host is slow", s.degradePrimaryNetwork},
		{"the primary's host cannot receive", func(t *testing.T, rec *harness.Recorder) { s.partitionOneWay(t, rec, false) }},
		{"the primary's host cannot send", func(t *testing.T, rec *harness.Recorder) { s.partitionOneWay(t, rec, true) }},
	})
}

// The latency and packet loss in each direction, and the duration of each fault.
const (
	badDelay = 50 * time.Millisecond
	badLoss  = "5%"
	badFor   = 20 * time.Second
	cutFor   = 10 * time.Second
)

// degradeNetwork adds latency and packet loss to a host for badFor, and returns the last report of
// that period.
func (s redisCluster) degradeNetwork(t *testing.T, host string) (seen model.Report) {
	t.Helper()
	s.lab(t, "slow", host, badDelay.String(), badLoss)
	until := time.Now().Add(badFor)
	if took := s.connectTime(t, host); took < 2*badDelay {
		t.Errorf("a connection to %s takes %s, want at least the round-trip delay of %s", host, took, 2*badDelay)
	}
	harness.Fast.Until(t, "the network fault has lasted long enough", func() error {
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

// connectTime returns how long one successful connection to a host's agent takes.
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

// degradeReplicaNetwork checks that a replica's bad network causes no failover.
func (s redisCluster) degradeReplicaNetwork(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	at := time.Now()
	host := harness.Replicas(before)[0]
	s.degradeNetwork(t, host)
	rec.AwaitWrite(t)
	after := s.awaitHealthy(t)
	if after.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("the slow replica %s caused a failover: the epoch is %d, and was %d\n%s", host, after.State.Primary.Epoch, before.State.Primary.Epoch, harness.EventLog(after))
	}
	rec.CheckEpochs(t)
	t.Logf("the longest time without a write was %s", s.gapSince(rec, at))
}

// degradePrimaryNetwork checks that the primary's bad network causes at most one failover.
func (s redisCluster) degradePrimaryNetwork(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	at := time.Now()
	host := harness.PrimaryHost(before)
	s.degradeNetwork(t, host)
	healed := time.Now()
	after := s.awaitHealthy(t)
	if got, was := after.State.Primary.Epoch, before.State.Primary.Epoch; got > was+1 {
		t.Errorf("while %s was slow, the primary changed %d times\n%s", host, got-was, harness.EventLog(after))
	}
	rec.CheckEpochs(t)
	t.Logf("%s of epoch %d after %s of epoch %d; healthy %s after the network healed; the longest time without a write was %s", harness.PrimaryHost(after), after.State.Primary.Epoch, host,
		before.State.Primary.Epoch, time.Since(healed).Round(100*time.Millisecond), s.gapSince(rec, at))
}

// partitionOneWay drops the packets from the primary to the other hosts and the api-server if sent
// is true, and otherwise those in the opposite direction.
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
	harness.Fast.Until(t, "the partition has lasted long enough", func() error {
		if time.Since(at) < cutFor {
			return errors.New("not long enough")
		}
		return nil
	})
	if n := s.lab(t, "heal"); n == "0" {
		t.Error("the partition dropped no packet")
	}
	healed := time.Now()
	s.awaitRejoin(t, host, after)
	rec.CheckEpochs(t)
	t.Logf("%s took over from %s after %s; healthy %s after the partition healed; the longest time without a write was %s", harness.PrimaryHost(after), host,
		taken.Round(100*time.Millisecond), time.Since(healed).Round(100*time.Millisecond), s.gapSince(rec, at))
}
