package install_test

import (
	"testing"

	"ferryman/upgrade/install"
)

func TestManualPatchUpgradeIsKept(t *testing.T) {
	t.Parallel()
	const selected, staged = "5:8.0.9-1", "5:8.0.20-1"
	host := newInstaller()
	s := open(t, base(t), install.Options{Packages: host})
	in, err := s.Stage(t.Context(), "valkey", "old", packaged(selected))
	must(t, err)
	must(t, first(s.Stage(t.Context(), "valkey", "new", packaged(staged))))
	host.installed["valkey"] = "5:8.0.10-1"
	must(t, s.Switch(t.Context(), "valkey", "old", in.SHA256))
	if got := host.installed["valkey"]; got != selected {
		t.Errorf("a change of release has installed %s, want %s", got, selected)
	}
	for manual, kept := range map[string]bool{
		"5:8.0.10-1": true, "5:8.0.9-2": true, "5:8.0.8-1": false, "5:8.1.9-1": false, staged: false, "": false,
	} {
		host.installed["valkey"] = manual
		must(t, s.Switch(t.Context(), "valkey", "old", in.SHA256))
		if got := host.installed["valkey"]; (got == manual) != kept {
			t.Errorf("%q: the host has %s after a start", manual, got)
		}
		if current, err := s.CurrentOf("valkey", "db"); err != nil || (current.Drift != "") != kept {
			t.Errorf("%q: got %+v, %v", manual, current, err)
		}
	}
}
