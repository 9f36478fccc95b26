//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// virtualIP simulates a virtual IP address. Files in dir show which hosts hold it.
type virtualIP struct{ dir string }

// newVirtualIP also returns the agent configuration for the hook that moves the address.
func newVirtualIP(t *testing.T) (a virtualIP, configuration string) {
	t.Helper()
	a.dir = t.TempDir()
	program := filepath.Join(a.dir, "program")
	syscall.ForkLock.RLock()
	err := os.WriteFile(program, fmt.Appendf(nil, `#!/bin/sh
cd %s || exit 1
node=$(sed 's/.*"node":"\([^"]*\)".*/\1/')
[ "$2" = primary ] || exec rm -f "has.$node"
touch "has.$node"
[ "$(ls | grep -c '^has')" = 1 ] || ls >>twice
`, a.dir), 0o700)
	syscall.ForkLock.RUnlock()
	if err != nil {
		t.Fatal(err)
	}
	return a, fmt.Sprintf("hooks: [{on: [on_role_change, on_start], run: %q}]\n", program)
}

func (a virtualIP) hosts() []string {
	found, _ := filepath.Glob(a.dir + "/has.*")
	for i, path := range found {
		found[i] = strings.TrimPrefix(filepath.Ext(path), ".")
	}
	return found
}

// checkVirtualIPFollows checks that the address follows the primary, and that the guard releases it
// if the agent hangs. A brief overlap is only logged, because it depends on the machine's load.
func (c *localCluster) checkVirtualIPFollows(t *testing.T, rec *harness.Recorder, a virtualIP) {
	follows := func(after model.Report) {
		t.Helper()
		want := []string{harness.PrimaryHost(after)}
		harness.Fast.Until(t, "the virtual IP is on the primary", func() error {
			if got := a.hosts(); !slices.Equal(got, want) {
				return fmt.Errorf("the address is on %q, and the primary on %q", got, want)
			}
			return nil
		})
	}
	before := c.awaitFailoverReady(t)
	follows(before)
	c.submit(t, model.Request{Kind: model.RequestSwitchover, Node: harness.Replicas(before)[0], By: "a test"})
	c.awaitNewPrimary(t, rec, before)
	before = c.awaitFailoverReady(t)
	follows(before)

	began := time.Now()
	hangs := c.inject(t, harness.PrimaryHost(before), stopFault(agentProcess))
	after, _ := c.awaitNewPrimary(t, rec, before)
	follows(after) // while the agent hangs
	t.Logf("an agent hung, and its guard released the address; longest write gap %s", rec.Gap(began).Round(time.Millisecond))
	hangs.heal(t)
	follows(c.awaitFailoverReady(t))
	if raw, err := os.ReadFile(a.dir + "/twice"); err == nil {
		t.Logf("for a moment the address was on two hosts:\n%s", raw)
	}
	rec.CheckEpochs(t)
}
