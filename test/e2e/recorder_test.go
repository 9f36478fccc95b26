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

// startRecorder has every instance of the localCluster written to until the test ends.
func (c *localCluster) startRecorder(t *testing.T, name string, least harness.Outcome, open func(addr string) harness.Putter) *harness.Recorder {
	t.Helper()
	return harness.StartRecorder(t, c.Cluster.Report, name, least, open)
}

// verifyWrites ends the client and judges all of its record; it returns what of the
// acknowledged writes, and of the others that were taken, the primary lacks.
func verifyWrites(t *testing.T, rec *harness.Recorder, c *localCluster) (lostPromised, lostTaken []harness.Attempt) {
	t.Helper()
	return rec.Verify(t, c.settle(t), c.Cluster.Engine)
}

// demodbPutter writes to one demodb, which is synchronous: what it acknowledges
// a replica has as well.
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
	// The next write goes to whichever process listens then.
	p.client.Close()
	p.client = demodb.Dial(p.addr)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return harness.Refused, at
	}
	return harness.Unknown, at
}
