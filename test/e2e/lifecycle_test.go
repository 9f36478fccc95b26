// Package e2e tests clusters of real processes on one machine. TestClusterLifecycle is part of a
// plain go test; the other tests need the build tag e2e.
package e2e

import (
	"testing"

	"ferryman/test/internal/harness"
)

// A cluster forms, is upgraded and fails over, without split brain or data loss.
func TestClusterLifecycle(t *testing.T) {
	t.Parallel()
	c, writes := startRecorded(t, keepLostHosts)

	c.setVersion(t, smallDemoVersion(1))
	c.publish(t)
	before := c.awaitFailoverReady(t)

	primary := harness.PrimaryHost(before)
	c.killHost(t, primary)
	c.awaitNewPrimary(t, writes, before)
	c.startHost(t, primary)
	c.awaitFailoverReady(t)

	verifyWrites(t, writes, c)
	c.checkWrites(t)
}
