package apiserver

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"ferryman/agent/source"
)

// countingHosts returns hosts whose program only appends a byte to the file calls.
func countingHosts(t *testing.T, state string) (h *hosts, calls string) {
	program := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(program, []byte("#!/bin/sh\necho >>\"$0.calls\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	h, err := newHosts(&Exec{Program: program}, state, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.close)
	return h, program + ".calls"
}

func TestUnsavedRequestLeavesNoHostPending(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "state")
	h, _ := countingHosts(t, filepath.Join(dir, "hosts.json"))
	if err := os.WriteFile(dir, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r := source.HostRequest{NumDesiredHosts: 1, Term: 1, Checked: true, Missing: new(1)}
	if h.request(t.Context(), r, &received{}) == nil {
		t.Fatal("the request was accepted without being saved")
	}
	if status := h.status(nil); len(status.Created) > 0 || status.Problem == "" {
		t.Errorf("got %+v; want a problem, and no host on its way", status)
	}
}

func TestIdleClusterIsListedOnceAMinute(t *testing.T) {
	h, calls := countingHosts(t, "")
	for range 1800 { // an hour of a leader's polls
		if _, err := h.list.get(t.Context(), h.provisioner); err != nil {
			t.Fatal(err)
		}
		h.provisioner.(*Exec).forget()
		h.list.listed = h.list.listed.Add(-2 * time.Second)
	}
	if made, err := os.ReadFile(calls); err != nil || len(made) < 30 || len(made) > 60 {
		t.Errorf("got %d calls, %v; want 30 to 60", len(made), err)
	}
}
