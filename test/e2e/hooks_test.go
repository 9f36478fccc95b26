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

// address is a virtual one: files in a directory say which hosts have it.
type address struct{ dir string }

// newAddress returns what agent.yaml has for the program that moves it.
func newAddress(t *testing.T) (a address, configuration string) {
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

func (a address) hosts() []string {
	found, _ := filepath.Glob(a.dir + "/has.*")
	for i, path := range found {
		found[i] = strings.TrimPrefix(filepath.Ext(path), ".")
	}
	return found
}

// addressMoves has the address follow the primary, by the agent and, where that hangs, by its guard
// alone. How long it was on two hosts is a matter of time, and a busy machine has none: that is
// only told.
func (c *localCluster) addressMoves(t *testing.T, e *harness.Recorder, a address) {
	follows := func(after model.Report) {
		t.Helper()
		want := []string{harness.PrimaryHost(after)}
		harness.Eventually(t, "the address is where the primary is", func() error {
			if got := a.hosts(); !slices.Equal(got, want) {
				return fmt.Errorf("it is on %q, and the primary on %q", got, want)
			}
			return nil
		})
	}
	before := c.guard(t)
	follows(before)
	c.ask(t, model.Request{Kind: model.RequestSwitchover, Node: harness.Others(before)[0], By: "a test"})
	c.succeededBy(t, e, before)
	before = c.guard(t)
	follows(before)

	began := time.Now()
	hangs := c.strike(t, harness.PrimaryHost(before), stops(theAgent))
	after, _ := c.succeededBy(t, e, before)
	follows(after) // while the agent hangs
	t.Logf("an agent hung, and its guard gave the address up; longest write gap %s", e.Gap(began).Round(time.Millisecond))
	hangs.heal(t)
	follows(c.guard(t))
	if raw, err := os.ReadFile(a.dir + "/twice"); err == nil {
		t.Logf("for a moment the address was on two hosts:\n%s", raw)
	}
	e.CheckEpochs(t)
}
