package demo

import (
	"context"
	"errors"
	"io"
	"slices"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks/redis"

	goredis "github.com/redis/go-redis/v9"
)

// keptInPlace cuts all hosts off from each other for 17 s, but not from clients.
// No majority is left to give the primary its lease. It takes no more writes then,
// and is read from all the while; and once the others are back the same process
// takes writes again, with everything that it ever took, though nobody else had it.
func (d *divided) keptInPlace(t *testing.T) {
	before, c := d.begin(t)
	addr, began := before.State.Members[before.State.Primary.Node].Services[0].Address, time.Now()
	database, err := d.process(c.primary, theDatabase)
	if err != nil {
		t.Fatal(err)
	}
	d.lan.cut(t, append(between(c.primary, c.leader, c.third), between(c.leader, c.third)...))
	reader := goredis.NewClient(&goredis.Options{Addr: addr, Password: password, PoolSize: 1, MaxRetries: -1, ContextTimeoutEnabled: true, DisableIdentity: true})
	defer reader.Close()
	reads, sentAway := 0, 0
	for ; time.Since(began) < 17*time.Second; reads++ {
		ctx, cancel := context.WithTimeout(t.Context(), tooLong)
		err := reader.DBSize(ctx).Err()
		// The guard closes all connections twice, for clients to look for the primary anew.
		if (errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)) && sentAway < 2 {
			sentAway, err = sentAway+1, reader.DBSize(ctx).Err()
		}
		if err != nil {
			t.Errorf("read %s after the cut: %v", time.Since(began), err)
		}
		cancel()
		time.Sleep(5 * time.Millisecond) // the reader's pace
	}
	d.struck["all from each other"] += d.heal(t)
	after := d.guard(t)
	if now, err := d.process(c.primary, theDatabase); err != nil || now.Pid != database.Pid || after.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("process %d was the primary of epoch %d; now it is %v, %v, and the epoch is %d\n%s", database.Pid, before.State.Primary.Epoch, now, err, after.State.Primary.Epoch, history(after))
	}
	writes, _ := d.record(t)
	writes = slices.DeleteFunc(writes, func(w attempt) bool { return w.sent.Before(began) || !w.taken() })
	alone := 0
	for i := range writes {
		if writes[i].outcome == accepted { // by it alone: none of those may be lost either
			writes[i].outcome, alone = acknowledged, alone+1
		}
	}
	if alone == 0 || reads == 0 {
		t.Errorf("%d writes were taken by the primary alone, and it was read %d times: the cut shows nothing", alone, reads)
	}
	d.intact(t, writes)
	t.Logf("%d writes since the cut, %d of them taken by the primary alone, %d reads; longest write gap %s", len(writes), alone, reads, gap(writes, acknowledged, began, time.Now()).Round(time.Millisecond))
	d.lawful(t)
}

// locked is Redis on a network, which takes no connection without a password.
type locked struct{ engine }

const password = "of a test"

func (locked) writer(addrs func() []string) keyWriter { return redis.NewWriter(addrs, "", password) }

func (locked) read(ctx context.Context, addr string, keys []string) (map[string]string, error) {
	return redis.Read(ctx, addr, "", password, keys)
}

// lockedPutter writes to one Redis. A write is acknowledged once a replica has
// it, and accepted before: Redis takes it either way.
type lockedPutter struct{ client *goredis.Client }

func openLocked(addr string) putter {
	return lockedPutter{goredis.NewClient(&goredis.Options{Addr: addr, Password: password, PoolSize: 1, MaxRetries: -1, DialTimeout: tooLong, ContextTimeoutEnabled: true, DisableIdentity: true})}
}

func (p lockedPutter) close() { p.client.Close() }

// forReplica is how long a client waits for a replica to have its write: less
// than a lease, so that it writes on while the primary is cut off.
const forReplica = 100 * time.Millisecond

func (p lockedPutter) put(ctx context.Context, key, value string) (outcome, time.Time) {
	conn := p.client.Conn() // WAIT speaks of the writes of its own connection
	defer conn.Close()
	err := conn.Set(ctx, key, value, 0).Err()
	at := time.Now()
	var answer goredis.Error
	switch {
	case err == nil:
	case errors.As(err, &answer) || errors.Is(err, syscall.ECONNREFUSED):
		return refused, at
	default:
		return unknown, at
	}
	if n, err := conn.Wait(ctx, 1, forReplica).Result(); err == nil && n > 0 {
		return acknowledged, at
	}
	return accepted, at
}
