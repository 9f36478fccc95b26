package install_test

import (
	"context"
	"errors"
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
		"5:8.0.10-1": true, "5:8.0.9-2": true, "5:8.0.8-1": false, "5:8.1.9-1": false, staged: true, "": false,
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

func TestPackageOfAnInterruptedSwitchIsReplaced(t *testing.T) {
	t.Parallel()
	const selected, next = "8.0.9-1", "8.0.20-1"
	host := newInstaller()
	s := open(t, base(t), install.Options{Packages: host})
	must(t, first(s.Stage(t.Context(), "valkey", "old", packaged(selected))))
	must(t, first(s.Stage(t.Context(), "valkey", "new", packaged(next))))
	must(t, s.Switch(t.Context(), "valkey", "old", install.Digest(packaged(selected))))
	host.err = errors.New("interrupted")
	// The first attempt to roll back fails too.
	for _, to := range [][2]string{{"new", next}, {"old", selected}} {
		if err := s.Switch(t.Context(), "valkey", to[0], install.Digest(packaged(to[1]))); !errors.Is(err, host.err) {
			t.Fatalf("switch to %s: got %v", to[0], err)
		}
		host.installed["valkey"] = next
	}
	host.err = nil
	must(t, s.Switch(t.Context(), "valkey", "old", install.Digest(packaged(selected))))
	if got := host.installed["valkey"]; got != selected {
		t.Errorf("the host has %s, want %s", got, selected)
	}
}

// dpkgStatus is a host whose dpkg-query always prints the same status.
type dpkgStatus struct {
	install.Host
	status string
}

func (d dpkgStatus) Run(context.Context, string, string, ...string) (string, error) {
	return d.status + " 15.9-1\n", nil
}

func TestConfiguredPackageIsInstalledBeforeItsTriggersHaveRun(t *testing.T) {
	t.Parallel()
	for status, want := range map[string]string{
		"triggers-awaited": "15.9-1", "triggers-pending": "15.9-1", "half-configured": "", "unpacked": "",
	} {
		apt := install.Apt{Host: dpkgStatus{status: status}}
		if got, err := apt.Installed(t.Context(), "postgresql-15"); err != nil || got != want {
			t.Errorf("%s: got %q, %v; want %q", status, got, err, want)
		}
	}
}
