//go:build e2e

package e2e

import (
	"context"
	"errors"
	"io"
	"slices"
	"syscall"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/test/internal/harness"
)

// partitionAllHosts partitions all hosts from each other for 17 s, but not from the clients.
// Without a quorum the lease expires, and the primary serves only reads. Afterwards the same
// process accepts writes again, and has kept even those that no replica received.
func (d *partitionTest) partitionAllHosts(t *testing.T) {
	before, c := d.begin(t)
	addr, began := serviceAddress(before, before.State.Primary.Node), time.Now()
	database, err := d.process(c.primary, databaseProcess)
	if err != nil {
		t.Fatal(err)
	}
	d.lan.cut(t, append(between(c.primary, c.leader, c.third), between(c.leader, c.third)...))
	reader := goredis.NewClient(&goredis.Options{Addr: addr, Password: harness.Password, PoolSize: 1, MaxRetries: -1, ContextTimeoutEnabled: true, DisableIdentity: true})
	defer reader.Close()
	reads, disconnects := 0, 0
	for ; time.Since(began) < 17*time.Second; reads++ {
		ctx, cancel := context.WithTimeout(t.Context(), harness.WriteTimeout)
		err := reader.DBSize(ctx).Err()
		// The guard closes all connections twice, to make clients look up the primary again.
		if (errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)) && disconnects < 2 {
			disconnects, err = disconnects+1, reader.DBSize(ctx).Err()
		}
		if err != nil {
			t.Errorf("a read %s after the partition failed: %v", time.Since(began), err)
		}
		cancel()
		time.Sleep(5 * time.Millisecond) // limits the rate of reads
	}
	d.faultCounts["all hosts are isolated"] += d.heal(t)
	after := d.awaitFailoverReady(t)
	if now, err := d.process(c.primary, databaseProcess); err != nil || now.Pid != database.Pid || after.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("process %d was the primary of epoch %d; now it is %v, %v, and the epoch is %d\n%s", database.Pid, before.State.Primary.Epoch, now, err, after.State.Primary.Epoch, harness.EventLog(after))
	}
	writes, _ := d.Record(t)
	writes = slices.DeleteFunc(writes, func(w harness.Attempt) bool { return w.Sent.Before(began) || !w.Succeeded() })
	alone := 0
	for i := range writes {
		if writes[i].Outcome == harness.Accepted { // unreplicated, but must not be lost either
			writes[i].Outcome, alone = harness.Acknowledged, alone+1
		}
	}
	if alone == 0 || reads == 0 {
		t.Errorf("the partition tested nothing: %d unreplicated writes and %d reads", alone, reads)
	}
	d.checkNoDataLoss(t, writes)
	t.Logf("%d writes since the partition, %d of them unreplicated, %d reads; longest write gap %s", len(writes), alone, reads, harness.Gap(writes, harness.Acknowledged, began, time.Now()).Round(time.Millisecond))
	d.CheckEpochs(t)
}
