package installer_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/agent/installer"
	"ferryman/model"
)

func TestRootAuthorizesWorkOnItsHost(t *testing.T) {
	t.Parallel()
	pass, reboots := document(1)+"hosts: {generation: 3}\n", document(1)+"hosts: {rebootWhenNeeded: true}\n"
	for _, tt := range []struct {
		name, task, permit, request string
		mode                        os.FileMode
		signs                       bool
		want                        string // empty on success
	}{
		{name: "an update", task: "update", permit: "host-update", mode: 0o755, request: pass},
		{name: "no program", task: "update", request: pass, want: "create "},
		{name: "a program that others can change", task: "update", permit: "host-update", mode: 0o777, request: pass, want: "host-update"},
		{name: "a program that cannot run", task: "check", permit: "host-update", mode: 0o644, request: pass, want: "chmod +x"},
		{name: "no pass", task: "update", permit: "host-update", mode: 0o755, request: reboots, want: "does not ask"},
		{name: "a signed pass", task: "update", permit: "host-update", mode: 0o755, signs: true, request: signed(pass, 1)},
		{name: "an unsigned pass", task: "update", permit: "host-update", mode: 0o755, signs: true, request: pass, want: "sign"},
		{name: "another key", task: "update", permit: "host-update", mode: 0o755, signs: true, request: signed(pass, 2), want: "sign"},
		{name: "a reboot", task: "reboot", permit: "allow-reboot", mode: 0o644, request: reboots},
		{name: "a reboot without the policy", task: "reboot", permit: "allow-reboot", mode: 0o644, request: pass, want: "does not ask"},
		{name: "reboots allow no update", task: "update", permit: "allow-reboot", mode: 0o755, request: pass, want: "create "},
		{name: "a relocation needs no permit", task: "relocate"},
	} {
		h := newHost(t)
		if tt.signs {
			h.trust(1)
		}
		if tt.permit != "" {
			h.write(filepath.Join(h.dir, tt.permit), "", tt.mode)
		}
		h.write(filepath.Join(h.root.Run, "install-host-"+tt.task+".json"), tt.request, 0o600)
		_, err := h.root.AuthorizeHostTask(model.Op("host-" + tt.task))
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.name, err, tt.want)
		}
	}
}

func TestHostUnitTakesOnlyKnownWords(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"", "update x", "../update", "Update"} {
		if op, err := installer.ParseHostTask(text); err == nil {
			t.Errorf("%q was accepted as %s", text, op)
		}
	}
}

func TestUpdateIsRecordedForOneGeneration(t *testing.T) {
	t.Parallel()
	root := newHost(t).root
	if err := root.RecordUpdate(12, "a-boot"); err != nil {
		t.Fatal(err)
	}
	if same, other := root.BootOfUpdate(12), root.BootOfUpdate(1); same != "a-boot" || other != "" {
		t.Errorf("got %q and %q, want the boot only for the recorded generation", same, other)
	}
}
