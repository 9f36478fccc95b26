//go:build e2e

package e2e

import (
	"context"
	"errors"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/internal/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// redisPutter writes to one Redis. A write is accepted when SET says so, and
// acknowledged when WAIT saw it on a replica.
type redisPutter struct {
	wait   bool
	client *goredis.Client
	conn   *goredis.Conn // WAIT speaks of its own connection
}

func openRedis(wait bool) func(addr string) harness.Putter {
	return func(addr string) harness.Putter {
		p := &redisPutter{wait: wait, client: harness.RedisClient(addr)}
		p.conn = p.client.Conn()
		return p
	}
}

func (p *redisPutter) Close() {
	p.conn.Close()
	p.client.Close()
}

func (p *redisPutter) Put(ctx context.Context, key, value string) (harness.Outcome, time.Time) {
	err := p.conn.Set(ctx, key, value, 0).Err()
	at := time.Now()
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), err != nil && slices.Contains(redisRefusals, firstWord(err.Error())):
		p.reconnect()
		return harness.Refused, at
	case err != nil:
		p.reconnect()
		return harness.Unknown, at
	case !p.wait:
		return harness.Accepted, at
	}
	for ctx.Err() == nil {
		n, err := p.conn.Wait(ctx, 1, 20*time.Millisecond).Result()
		if err == nil && n > 0 {
			return harness.Acknowledged, at
		}
		if err != nil {
			break
		}
	}
	p.reconnect()
	return harness.Accepted, at
}

// reconnect takes another connection: one that has failed stays so.
func (p *redisPutter) reconnect() {
	p.conn.Close()
	p.conn = p.client.Conn()
}

// redisRefusals are the first words of the answers after which nothing was
// written.
var redisRefusals = []string{"READONLY", "LOADING", "MASTERDOWN", "NOREPLICAS", "UNBLOCKED"}

func firstWord(text string) string {
	first, _, _ := strings.Cut(text, " ")
	return first
}

func realRedis(t *testing.T) sandbox.Engine {
	t.Helper()
	eng, err := sandbox.NewRedisEngine()
	if err != nil {
		t.Skipf("%v; scripts/lab/test installs one and runs this", err)
	}
	return eng
}

// Real Redis servers lose their primary in every way, while one client asks
// WAIT for a replica and another takes Redis at its word. Of what WAIT confirmed
// nothing may be lost with the primary alone; of the other, in each epoch at most
// maxLagBytes, counted as the bytes of the commands that the primary passes on.
func TestRedisDataLossStaysWithinBounds(t *testing.T) {
	t.Parallel()
	c, rec := startRecordedWith(t, realRedis(t), model.DefaultLeaseTTL.Std(), keepLostHosts, openRedis(true))
	c.Doc.Database.Failover.MaxLagBytes = 64 << 10 // what its client writes in half a second, and several looks of the leader
	c.publish(t)
	c.awaitFailoverReady(t)
	plain := c.startRecorder(t, "b", harness.Accepted, openRedis(false))
	runScenarios(t, []scenario{
		{"hosts are lost", func(t *testing.T) { c.repeatHostLoss(t, rec, harness.Rounds(2, 10)) }}, // the first primary of all among them
		{"switchovers", func(t *testing.T) { c.repeatSwitchover(t, rec, harness.Rounds(2, 10)) }},
		{"databases are killed", func(t *testing.T) { c.repeatDatabaseKill(t, rec, harness.Rounds(1, 5)) }},
	}...)
	verifyWrites(t, rec, c)
	_, lost := verifyWrites(t, plain, c)
	writes, epochs := plain.Record(t)
	found, _ := harness.EpochViolations(writes, epochs)
	limit, most := int(c.Doc.WithDefaults().Database.Failover.MaxLagBytes), 0
	for epoch, n := range harness.LostBytes(writes, found, epochs, lost) {
		if most = max(most, n); n > limit {
			t.Errorf("with epoch %d %d bytes of accepted writes are lost, and maxLagBytes is %d", epoch, n, limit)
		}
	}
	t.Logf("of the writes that Redis alone vouched for, %d are lost, at most %d bytes in an epoch; maxLagBytes is %s", len(lost), most, model.Bytes(limit))
	c.checkWrites(t)
}

// What docs/decisions/0004-one-primary.md leaves out is done on purpose: agent,
// guard and standby are all stopped while the database goes on. Redis takes
// writes without a replica, and so there are two primaries, which the client must
// find. It ends when any of the three goes on.
func TestRecorderDetectsSplitBrain(t *testing.T) {
	t.Parallel()
	c, rec := startRecordedAtLeast(t, harness.Accepted, realRedis(t), model.DefaultLeaseTTL.Std(), keepLostHosts, openRedis(false))
	before := c.awaitFailoverReady(t)
	host := harness.PrimaryHost(before)
	old := serviceAddress(before, before.State.Primary.Node)
	rec.CheckEpochs(t)
	w := c.inject(t, host, stopFault(standbyProcess), stopFault(guardProcess), stopFault(agentProcess))
	after, _ := c.awaitNewPrimary(t, rec, before)
	harness.Fast.Until(t, "the old primary takes a write, too", func() error {
		writes := rec.Written()
		if !slices.ContainsFunc(writes, func(w harness.Attempt) bool {
			return w.Succeeded() && w.Instance == old && w.Sent.After(after.State.Primary.Since)
		}) {
			return errors.New("it has not")
		}
		return nil
	})
	_, problems := harness.EpochViolations(rec.Record(t))
	if !slices.ContainsFunc(problems, func(p string) bool { return strings.HasPrefix(p, old+" took ") }) {
		t.Errorf("two primaries took writes, and the checker found %d problems, and none of the old primary's: %q", len(problems), problems[:min(1, len(problems))])
	} else {
		t.Logf("the checker found %d writes that were not to be taken, the first: %s", len(problems), problems[0])
	}
	w.heal(t)
	c.awaitFailoverReady(t)
	healed := time.Now()
	c.awaitWrites(t)
	for _, w := range rec.Written() {
		if w.Succeeded() && w.Instance == old && w.Sent.After(healed) {
			t.Fatalf("%s still takes writes: %s", old, w.Key)
		}
	}
}
