//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// bootOrders lists every order in which three hosts can boot.
var bootOrders = [][]int{{0, 1, 2}, {2, 1, 0}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {0, 2, 1}}

// All hosts of a Redis cluster are killed at once under writes, and boot in different orders.
// Writes must resume without an operator, and at most the last second of them may be lost.
func TestRedisRecoversAfterAllHostsCrash(t *testing.T) {
	t.Parallel()
	// Each crash leaves a preserved data directory on the replicas, and repair stops at three.
	for orders := range slices.Chunk(bootOrders, 2) {
		t.Run(fmt.Sprint(orders), func(t *testing.T) { crashAllHostsAndBoot(t, orders) })
	}
}

func crashAllHostsAndBoot(t *testing.T, orders [][]int) {
	c, rec := startRecordedWith(t, realRedis(t), model.DefaultLeaseTTL.Std(), keepLostHosts, openRedis(true))
	plain := c.startRecorder(t, "b", harness.Accepted, openRedis(false))
	plain.WriteDensely()
	var ends []time.Time
	for _, order := range orders {
		before := c.awaitFailoverReady(t)
		c.resetFailoverLimit(t) // the rounds would exceed the failover limit
		hosts := append([]string{harness.PrimaryHost(before)}, harness.Replicas(before)...)
		rec.AwaitWrite(t)
		plain.AwaitWrite(t)
		ends = append(ends, time.Now())
		c.killHosts(t, hosts)
		began := time.Now()
		var back []string
		for _, i := range order {
			c.startHost(t, hosts[i])
			harness.Fast.Until(t, "the agent on "+hosts[i]+" responds", func() error {
				_, err := c.localReport(t.Context(), hosts[i])
				return err
			})
			back = append(back, hosts[i])
		}
		rec.AwaitWrite(t)
		t.Logf("%s booted in this order; the primary was %s; writes resumed after %s", strings.Join(back, ", "), hosts[0], time.Since(began).Round(10*time.Millisecond))
	}
	c.awaitFailoverReady(t)
	for _, client := range []*harness.Recorder{rec, plain} {
		client.Stop()
		client.CheckEpochs(t)
		writes, held := client.Written(), client.ReadBack(t, c.Cluster.Engine, c.settle(t))
		lost := append(harness.MissingWrites(writes, harness.Acknowledged, held), harness.MissingWrites(writes, harness.Accepted, held)...)
		old := slices.DeleteFunc(slices.Clone(lost), func(w harness.Attempt) bool { return isNearKill(ends, w.Answered) })
		if len(old) > 0 {
			t.Errorf("%d writes are lost that were accepted more than a second before the crash, the first being %s at %s", len(old), old[0].Key, old[0].Answered.Format("15:04:05.000"))
		}
		t.Logf("client %s: %s; %d accepted writes are lost", client.Name, harness.CountOutcomes(writes), len(lost))
	}
}

// After a planned start the replicas need no full resync, during which none could be promoted.
func TestRedisFailsOverAfterAPlannedStart(t *testing.T) {
	t.Parallel()
	c, rec := startRecordedWith(t, realRedis(t), model.DefaultLeaseTTL.Std(), keepLostHosts, openRedis(true))
	rec.AwaitWrite(t)
	c.Doc.Stopped = true
	c.publish(t)
	c.await(t, "the cluster is stopped", harness.EventContains("all databases are stopped"))
	c.Doc.Stopped = false
	c.publish(t)
	rec.AwaitWrite(t)
	r := c.awaitFailoverReady(t)
	if stats := redisCommand(t, r, r.State.Primary.Node, "info", "stats"); !strings.Contains(stats, "sync_full:0") {
		t.Errorf("a replica needed a full resync:\n%s\n%s", stats, harness.EventLog(r))
	}
	host := harness.PrimaryHost(r)
	c.killHosts(t, []string{host})
	rec.AwaitWrite(t)
	c.startHost(t, host)
	verifyWrites(t, rec, c)
}

// A Redis primary that crashes under writes restarts behind its replicas. Without automatic
// failover, a switchover is the only way to a writable primary.
func TestRedisPrimaryRestartsBehindItsReplicas(t *testing.T) {
	t.Parallel()
	for _, aof := range []string{"yes", "no"} {
		t.Run("appendonly="+aof, func(t *testing.T) { testRedisRestartsBehind(t, aof) })
	}
}

func testRedisRestartsBehind(t *testing.T, aof string) {
	c := newCluster(t, realRedis(t), keepLostHosts)
	c.serve(t)
	c.Doc.Database.Failover = model.FailoverPolicy{}
	c.Doc.Database.Parameters = map[string]string{"appendonly": aof}
	c.Doc.Rollout.MinHealthy = model.Duration(100 * time.Millisecond)
	c.publish(t)
	c.settle(t)
	rec := c.startRecorder(t, "a", harness.Acknowledged, openRedis(true))
	first := c.settle(t)
	for r, kills := first, 0; r.State.Primary.Epoch == first.State.Primary.Epoch; r = c.settle(t) {
		if kills++; kills > 3 {
			t.Fatalf("no replica was ever ahead of the restarted primary\n%s", harness.EventLog(r))
		}
		c.await(t, "the replicas' replication ID is recorded", func(r model.Report) error {
			in := harness.StatusOf(t, r, harness.Replicas(r)[0]).Services[0].Instance
			if in.History != r.State.Primary.History {
				return fmt.Errorf("got %s, want %s", r.State.Primary.History, in.History)
			}
			return nil
		})
		rec.AwaitWrite(t)
		host := harness.PrimaryHost(r)
		process, err := os.FindProcess(harness.StatusOf(t, r, host).Services[0].Instance.PID)
		if err == nil {
			err = process.Kill()
		}
		if err != nil {
			t.Fatal(err)
		}
		killed := harness.StartID(t, r, host)
		c.await(t, "a primary accepts writes again", func(r model.Report) error {
			services := harness.StatusOf(t, r, host).Services
			if len(services) == 0 || services[0].Unit.StartID == killed || !services[0].Instance.Running {
				return errors.New("the server has not restarted")
			}
			return rec.WroteSince(services[0].Unit.Since)
		})
	}
	verifyWrites(t, rec, c)
}

// isNearKill reports whether at is within one second of a time in ends.
func isNearKill(ends []time.Time, at time.Time) bool {
	for _, end := range ends {
		if since := end.Sub(at); since < time.Second && since > -time.Second {
			return true
		}
	}
	return false
}

// killHosts kills all processes of several hosts at once.
func (c *localCluster) killHosts(t *testing.T, hosts []string) {
	t.Helper()
	errs := make([]error, len(hosts))
	var work sync.WaitGroup
	for i, name := range hosts {
		work.Go(func() { errs[i] = c.Cluster.Processes().Kill(t.Context(), name) })
	}
	work.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(fmt.Errorf("kill %v: %w", hosts, err))
	}
}
