package e2e

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks/demodb"
	"ferryman/test/internal/harness"
)

// startRecorder starts a client that writes to every instance until the test ends.
func (c *localCluster) startRecorder(t *testing.T, name string, least harness.Outcome, open func(addr string) harness.Putter) *harness.Recorder {
	t.Helper()
	load := harness.UsualLoad
	load.Alone = c.visitor != nil
	return load.Start(t, c.Cluster.Report, name, least, open)
}

// verifyWrites stops the recorder and checks for split brain and data loss. It returns the
// acknowledged and the merely accepted writes that the primary lacks.
func verifyWrites(t *testing.T, rec *harness.Recorder, c *localCluster) (lostPromised, lostTaken []harness.Attempt) {
	t.Helper()
	return rec.Verify(t, c.settle(t), c.Cluster.Engine)
}

// demodbPutter writes to one demodb instance. Replication is synchronous, so a replica has every
// acknowledged write.
type demodbPutter struct {
	addr   string
	client *demodb.Client
}

func openDemodb(addr string) harness.Putter {
	return &demodbPutter{addr: addr, client: demodb.Dial(addr)}
}

func (p *demodbPutter) Close() { p.client.Close() }

func (p *demodbPutter) Put(ctx context.Context, key, value string) (harness.Outcome, time.Time) {
	err := p.client.Put(ctx, key, value)
	at := time.Now()
	var not *demodb.NotPrimaryError
	switch {
	case err == nil:
		return harness.Acknowledged, at
	case errors.As(err, &not):
		return harness.Refused, at
	}
	// Reconnect, because the process may have been restarted.
	p.client.Close()
	p.client = demodb.Dial(p.addr)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return harness.Refused, at
	}
	return harness.Unknown, at
}
