package guard_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/agent/hooks"
	"ferryman/model"
)

// addRecordingHook configures a hook that records its events and then runs body.
func (r *rig) addRecordingHook(body string) (events func() string) {
	r.Helper()
	program, file := filepath.Join(r.dir, "program"), filepath.Join(r.dir, "events")
	syscall.ForkLock.RLock()
	err := os.WriteFile(program, []byte("#!/bin/sh\necho \"$*\" >>"+file+"\n"+body+"\n"), 0o700)
	syscall.ForkLock.RUnlock()
	must(r.T, err)
	r.spec.Hooks = append(r.spec.Hooks, hooks.Hook{On: []string{"on_role_change"}, Run: program + " eth0", Timeout: model.Duration(time.Hour)},
		hooks.Hook{On: []string{"on_stop"}, Run: program + " never"})
	r.spec.Tells = hooks.Message{Cluster: "orders", Node: "n1", Service: "db"}
	return func() string {
		raw, _ := os.ReadFile(file)
		return strings.TrimSpace(string(raw))
	}
}

const lostRole = "eth0 on_role_change replica orders"

// Hooks run without an agent, and a hung hook does not delay killing the database.
func TestHooksRunWhenGuardKillsPrimary(t *testing.T) {
	r := newRig(t)
	events := r.addRecordingHook(`while [ -e "$0" ]; do sleep 1; done`) // hangs until the test has ended
	r.start()
	r.arm(3, soon())
	r.until("the hook to run", func() bool { return events() != "" })
	r.until("the database to be killed", func() bool { return !r.alive() })
	r.until("the fence to complete", func() bool { return r.check().Fenced == 3 })
	if got := events(); got != lostRole {
		t.Errorf("events %q, want %q", got, lostRole)
	}
}

// Hooks also run after an in-place fence, and again if a renewed lease expires.
func TestHooksRunAfterInPlaceFence(t *testing.T) {
	p := newPrimary(t)
	events := p.addRecordingHook("")
	p.start()
	for i, want := range []string{lostRole, lostRole + "\n" + lostRole} {
		p.arm(2, soon())
		p.until("the hook to run", func() bool { return events() == want })
		if i == 0 {
			_, err := p.Disarm(p.ctx, 2)
			must(t, err)
		}
	}
	if !p.alive() {
		t.Error("the database was killed")
	}
}
