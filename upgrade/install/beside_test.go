package install_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"ferryman/model"
	"ferryman/upgrade/install"
)

func stagePackage(t *testing.T, s *install.Store, version, name string) install.Installed {
	t.Helper()
	in, err := s.Stage(t.Context(), "postgresql", version, model.Release{Package: &model.Package{Name: name, Version: version}})
	must(t, err)
	return in
}

func TestSelectingSideBySideVersionNeedsNoInstaller(t *testing.T) {
	t.Parallel()
	host := newInstaller()
	s := open(t, base(t), install.Options{Packages: host})
	old, next := stagePackage(t, s, "15.1", "postgresql-15"), stagePackage(t, s, "17.1", "postgresql-17")
	must(t, s.Switch(t.Context(), old.Engine, old.Version, old.SHA256))
	host.installed["postgresql-17"], host.asked = "17.1", nil // by hand, and so not held
	for range 2 {
		must(t, s.InstallBeside(t.Context(), next.Engine, next.Version, next.SHA256))
	}
	if now, err := s.Current(old.Engine); err != nil || now.Path != old.Path || !slices.Equal(host.asked, []string{"switch postgresql/17.1"}) {
		t.Fatalf("current is %s (%v), after %q", now.Version, err, host.asked)
	}
	host.err = errors.New("the package manager is locked")
	must(t, s.Switch(t.Context(), next.Engine, next.Version, next.SHA256))
	if now, err := s.Current(old.Engine); err != nil || now.Path != next.Path {
		t.Errorf("current is %s (%v)", now.Version, err)
	}
}

func TestSideBySideInstallErrors(t *testing.T) {
	t.Parallel()
	host := newInstaller()
	var unfit error
	s := open(t, base(t), install.Options{Packages: host, CheckBeside: func(context.Context) error { return unfit }})
	old, next := stagePackage(t, s, "15.1", "postgresql-server"), stagePackage(t, s, "17.1", "postgresql-server")
	must(t, s.Switch(t.Context(), old.Engine, old.Version, old.SHA256))
	err := s.InstallBeside(t.Context(), next.Engine, next.Version, next.SHA256)
	if !errors.Is(err, model.ErrRefused) || host.installed["postgresql-server"] != "15.1" {
		t.Errorf("a package of the same name: got %v, and the host has %v", err, host.installed)
	}
	other := stagePackage(t, s, "17.2", "postgresql17-server")
	unfit = errors.New("the host is unfit")
	if err := s.InstallBeside(t.Context(), other.Engine, other.Version, other.SHA256); !errors.Is(err, unfit) {
		t.Errorf("on an unfit host: got %v", err)
	}
}

// A second server takes libpq5 over, which the cached packages of the first still contain.
func TestTheOldServerKeepsANewerLibpq(t *testing.T) {
	t.Parallel()
	d := newDebian()
	d.installed["postgresql-15"], d.installed["libpq5"] = "15.1", "15.1"
	d.sources = map[string]string{"postgresql-15": "postgresql-15", "libpq5": "postgresql-15"}
	d.offered["postgresql-15=15.1"], d.offered["libpq5=15.1"] = nil, nil
	a, p := d.apt(t), model.Package{Name: "postgresql-15", Version: "15.1"}
	must(t, a.Stage(t.Context(), p, 2))
	if kept, err := a.Keep.Read(p); err != nil || len(kept.Files) != 2 {
		t.Fatalf("cached are %+v (%v)", kept.Files, err)
	}
	d.installed["libpq5"], d.sources["libpq5"] = "17.1", "postgresql-17"
	must(t, a.Switch(t.Context(), p))
	if d.installs() != 0 {
		t.Errorf("the host has %v", d.installed)
	}
}
