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
	c, writes := watched(t, backOnDisk)

	c.release(t, lightVersion(1))
	c.change(t)
	before := c.guard(t)

	primary := harness.PrimaryHost(before)
	c.destroy(t, primary)
	c.succeededBy(t, writes, before)
	c.revive(t, primary)
	c.guard(t)

	verifyWrites(t, writes, c)
	c.checkWrites(t)
}
