package install_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/upgrade/install"
)

// debian simulates a host with apt and dpkg, including their failure modes.
type debian struct {
	installed map[string]string            // version by name
	offered   map[string]map[string]string // dependencies by "name=version", as apt-cache shows them
	later     map[string]map[string]string // offered after the package lists are refreshed
	cache     map[string]string            // files of apt's cache, by name=version
	sources   map[string]string            // source packages by name
	policy    string                       // overrides the output of apt-cache policy
	audit     string
	halves    []string // half-installed packages that need a reinstall
	lock      string
	room      int64
	loud      bool              // package scripts may start services
	simulates string            // overrides the output of a simulation
	beside    string            // simulation output for accompanying packages
	fails     map[string]string // error output, by command prefix
	held      []string
	ran       []string
	during    func() // called in the middle of a change
}

func (d *debian) Locked(path string) (string, error) {
	if d.lock != "" && strings.HasSuffix(path, "lock-frontend") {
		return d.lock, nil
	}
	return "", nil
}

func (d *debian) Room(string) (int64, error) { return d.room, nil }

func (d *debian) Glob(pattern string) (found []string, err error) {
	if dir, file := filepath.Split(pattern); dir == "/var/cache/apt/archives/" {
		for name := range d.cache {
			if ok, _ := filepath.Match(file, debOf(name)); ok {
				found = append(found, dir+debOf(name))
			}
		}
		return found, nil
	}
	return filepath.Glob(pattern)
}

func debOf(nameVersion string) string {
	name, version, _ := strings.Cut(nameVersion, "=")
	return name + "_" + strings.ReplaceAll(version, ":", "%3a") + "_amd64.deb"
}

// named returns the package name and version in the path of a .deb file.
func named(path string) (name, version string) {
	f := strings.Split(filepath.Base(path), "_")
	return f[0], strings.ReplaceAll(f[1], "%3a", ":")
}

func (d *debian) Run(ctx context.Context, dir, program string, args ...string) (string, error) {
	line := strings.Join(append([]string{filepath.Base(program)}, args...), " ")
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	d.ran = append(d.ran, line)
	if d.during != nil && (strings.HasPrefix(line, "dpkg --configure") || strings.HasPrefix(line, "apt-get install --no-remove")) {
		if d.during(); ctx.Err() != nil {
			return "", errors.New("signal: killed")
		}
	}
	if strings.HasPrefix(line, "apt-get update") {
		maps.Copy(d.offered, d.later)
	}
	for begin, says := range d.fails {
		if strings.HasPrefix(line, begin) {
			return "", errors.New("exit status 100: " + says)
		}
	}
	last := args[max(0, len(args)-1):]
	switch {
	case program == "/usr/sbin/policy-rc.d":
		if d.loud {
			return "", nil
		}
		return "", errors.New("exit status 101")
	case strings.HasPrefix(line, "dpkg --audit"):
		return d.audit, nil
	case strings.HasPrefix(line, "dpkg --configure"):
		if len(d.halves) == 0 {
			d.audit = ""
		}
	case strings.HasPrefix(line, "dpkg --install"):
		d.audit, d.halves = "", nil
		for _, a := range args[3:] {
			name, version := named(a)
			d.installed[name] = version
		}
	case strings.HasPrefix(line, "dpkg-query") && strings.Contains(line, "Eflag"):
		out := "libc6 ok installed\ngone ok config-files\n"
		for _, name := range d.halves {
			out += name + " reinstreq half-installed\n"
		}
		return out, nil
	case strings.HasPrefix(line, "dpkg-query") && strings.Contains(line, "source:Package"):
		out := "config-files redis redis-removed " + older + "\n"
		for name, source := range d.sources {
			out += fmt.Sprintln("installed", source, name, d.installed[name])
		}
		return out, nil
	case strings.HasPrefix(line, "dpkg-query") && strings.Contains(line, "Depends"):
		return "Depends: " + d.depends(last[0], d.installed[last[0]]) + "\n", nil
	case strings.HasPrefix(line, "dpkg-query"):
		if v, ok := d.installed[last[0]]; ok {
			return "installed " + v + "\n", nil
		}
		return "", errors.New("exit status 1: dpkg-query: no packages found matching " + last[0])
	case strings.HasPrefix(line, "apt-get update"):
	case strings.HasPrefix(line, "apt-cache madison"):
		out := ""
		for nameVersion := range d.offered {
			if name, version, _ := strings.Cut(nameVersion, "="); name == last[0] {
				out += fmt.Sprintf(" %s | %s | file:/srv ./ Packages\n", name, version)
			}
		}
		return out, nil
	case strings.HasPrefix(line, "apt-cache policy"):
		return cmp.Or(d.policy, "  Candidate: 1\n  Version table:\n     1 500\n"), nil
	case strings.HasPrefix(line, "apt-cache show"):
		name, version, _ := strings.Cut(last[0], "=")
		if _, ok := d.offered[last[0]]; !ok {
			return "", errors.New("exit status 100: E: No packages found")
		}
		return "Package: " + name + "\nDepends: " + d.depends(name, version) + "\nSize: 1000\nInstalled-Size: 10\n", nil
	case strings.HasPrefix(line, "apt-get install -s") && !strings.Contains(line, "redis-server"):
		return d.beside, nil
	case strings.HasPrefix(line, "apt-get install"):
		return d.install(args)
	case strings.HasPrefix(line, "apt-get -q") && args[len(args)-2] == "download":
		if _, ok := d.offered[last[0]]; !ok {
			return "", errors.New("exit status 100: E: Version was not found")
		}
		return "", os.WriteFile(filepath.Join(dir, debOf(last[0])), []byte(last[0]), 0o600)
	case program == "cp":
		return "", os.WriteFile(last[0], []byte("cached"), 0o600)
	case program == "dpkg-repack":
		return "", os.WriteFile(filepath.Join(dir, last[0]+"_1_amd64.deb"), []byte("repacked"), 0o600)
	case program == "apt-mark":
		d.held = args[1:]
	default:
		return "", errors.New("unexpected command " + line)
	}
	return "", nil
}

func (d *debian) depends(name, version string) string {
	return d.offered[name+"="+version]["Depends"]
}

func (d *debian) install(args []string) (string, error) {
	dry := slices.Contains(args, "-s")
	if dry && d.simulates != "" {
		return d.simulates, nil
	}
	out := ""
	for _, a := range args[1:] {
		name, version, ok := strings.Cut(a, "=")
		if strings.HasPrefix(a, "/") {
			name, version = named(a)
		} else if !ok || strings.HasPrefix(a, "-") || strings.Contains(a, "::") {
			continue
		}
		now, had := d.installed[name]
		if now == version {
			continue
		}
		if had {
			now = "[" + now + "] "
		}
		out += fmt.Sprintf("Inst %s %s(%s Debian:12 [amd64])\n", name, now, version)
		if !dry {
			d.installed[name] = version
		}
	}
	return out, nil
}

const older, newer = "5:7-u7", "5:7-u10"

func newDebian() *debian {
	return &debian{
		installed: map[string]string{"redis-server": older, "redis-tools": older, "libc6": "2.36"},
		offered: map[string]map[string]string{
			"redis-server=" + older: {"Depends": "libc6 (>= 2.34), redis-tools (= " + older + ")"}, "redis-tools=" + older: {"Depends": "libc6"},
			"redis-server=" + newer: {"Depends": "libc6 (>= 2.34), redis-tools (= " + newer + ")"}, "redis-tools=" + newer: {"Depends": "libc6"},
		},
		room: 1 << 40,
	}
}

func (d *debian) Answers(string) bool { return true }

func (d *debian) apt(t *testing.T) install.Manager {
	t.Helper()
	return install.Manager{Keep: install.Keep(filepath.Join(t.TempDir(), "kept")), Host: d, Patience: time.Millisecond, Tool: install.Apt{Host: d}}
}

func server(version string) model.Package {
	return model.Package{Name: "redis-server", Version: version}
}

// installs counts the transactions, excluding simulations.
func (d *debian) installs() (n int) {
	for _, line := range d.ran {
		if strings.HasPrefix(line, "apt-get install") && !strings.Contains(line, " -s ") {
			n++
		}
	}
	return n
}

func TestAPackageIsStagedSwitchedAndSwitchedBack(t *testing.T) {
	t.Parallel()
	d := newDebian()
	a := d.apt(t)
	if err := a.Stage(t.Context(), server(newer), 2); err != nil {
		t.Fatal(err)
	}
	if d.installed["redis-server"] != older || d.installs() != 0 {
		t.Fatalf("staged: the host has %v after %q", d.installed, d.ran)
	}
	for _, v := range []string{older, newer} {
		kept, err := a.Keep.Read(server(v))
		if err != nil || len(kept.Files) != 2 || kept.Files[0].Package != server(v) || kept.Files[1].Name != "redis-tools" || kept.Files[1].Version != v {
			t.Errorf("kept of %s: got %+v, %v", v, kept, err)
		}
	}
	d.offered = map[string]map[string]string{} // the repositories are gone; the cache must suffice
	for i, v := range []string{newer, older, newer} {
		if err := a.Switch(t.Context(), server(v)); err != nil {
			t.Fatal(err)
		}
		if d.installed["redis-server"] != v || d.installed["redis-tools"] != v || !slices.Equal(d.held, []string{"redis-server", "redis-tools"}) || d.installs() != i+1 {
			t.Errorf("switched to %s: the host has %v, and the held packages are %v", v, d.installed, d.held)
		}
	}
	line := d.ran[slices.IndexFunc(d.ran, func(l string) bool { return strings.HasPrefix(l, "apt-get install --no-remove") })]
	for _, want := range []string{"--allow-downgrades", "--allow-change-held-packages", "--force-confdef", "--force-confold"} {
		if !strings.Contains(line, want) {
			t.Errorf("%s is not in %s", want, line)
		}
	}
	if strings.Contains(strings.Join(d.ran, "\n"), "unauthenticated") {
		t.Error("apt is allowed to install unsigned packages")
	}
	// A repeated switch does nothing.
	if err := a.Switch(t.Context(), server(newer)); err != nil || d.installs() != 3 {
		t.Errorf("switched again: %v, after %d transactions", err, d.installs())
	}
}

func TestPackagesOfOneSourceAreSwitchedTogether(t *testing.T) {
	t.Parallel()
	d := newDebian()
	d.sources = map[string]string{"redis-server": "redis", "redis-tools": "redis"}
	d.offered["redis-removed="+newer] = nil
	after := map[string]string{"redis-server": newer, "redis-tools": newer, "libc6": "2.36"}
	for _, p := range []struct{ name, source, has, offered, want string }{
		{"in-step", "redis", older, newer, newer},
		{"behind", "redis", "5:7-u1", newer, newer},
		{"ahead", "redis", newer, newer, newer},
		{"built-no-more", "redis", older, older, older},
		{"stranger", "other", older, newer, older},
	} {
		d.sources[p.name], d.installed[p.name], after[p.name] = p.source, p.has, p.want
		d.offered[p.name+"="+p.has], d.offered[p.name+"="+p.offered] = nil, nil
	}
	a, want := d.apt(t), map[string]map[string]string{older: maps.Clone(d.installed), newer: after}
	for _, v := range []string{older, newer, older, newer} {
		err := errors.Join(a.Stage(t.Context(), server(v), 2), a.Switch(t.Context(), server(v)))
		if err != nil || !maps.Equal(d.installed, want[v]) {
			t.Fatalf("at %s the host has %v, %v; want %v", v, d.installed, err, want[v])
		}
	}
}

// hosts lists the failures below that are the fault of the host or its repositories, not of the
// release.
var hosts = []string{"a lock", "a broken dpkg", "a broken database", "no room", "sources that do not answer", "a source without the file", "another package that lacks something",
	"no rollback", "a version that nobody offers", "a package that nobody offers", "nobody offers it"}

func unready(err error) bool { return errors.As(err, new(install.NotReady)) }

func TestAptStagingErrors(t *testing.T) {
	t.Parallel()
	inst := "Inst redis-server [" + older + "] (" + newer + " Debian)\nInst redis-tools [" + older + "] (" + newer + " Debian)\n"
	for name, tt := range map[string]struct {
		change func(*debian)
		want   string
	}{
		"a version that nobody offers": {func(d *debian) {
			delete(d.offered, "redis-server="+newer)
		}, "no package repository of this host offers redis-server " + newer + " (available versions: " + older},
		"a package that nobody offers": {func(d *debian) { d.offered = map[string]map[string]string{} }, "no version is available"},
		"sources that do not answer": {func(d *debian) {
			delete(d.offered, "redis-server="+newer)
			d.fails = map[string]string{"apt-get update": "E: no route to host"}
		}, "available versions: " + older + "), and not all repositories could be refreshed; check the failing repository and the network: apt-get update: "},
		"a download does not match the repository's checksum": {func(d *debian) {
			d.fails = map[string]string{"apt-get -q -o APT::Sandbox::User=root download redis-server=" + newer: "Get:1\nE: Failed to fetch  Hash Sum mismatch"}
		}, "a package repository serves a file that does not match its own index; fix the repository: apt-get -q: "},
		"a lock":        {func(d *debian) { d.lock = "unattended-upgr (process 7)" }, "the package manager is locked: unattended-upgr (process 7) has held /var/lib/dpkg/lock-frontend"},
		"a broken dpkg": {func(d *debian) { d.audit = "libc6 is half configured" }, "dpkg --configure -a"},
		"no room":       {func(d *debian) { d.room = 1 << 20 }, "not enough disk space"},
		"the installation would remove a package":            {func(d *debian) { d.simulates = inst + "Remv redis-sentinel [7]\n" }, "would remove redis-sentinel"},
		"the installation would change an unrelated package": {func(d *debian) { d.simulates = inst + "Inst libc6 [2.36] (2.37 Debian)\n" }, "the installation would also change unrelated packages (libc6 2.36 → 2.37"},
		"a dependency that blocks the rollback": {func(d *debian) {
			d.offered["redis-common=2"] = nil
			d.simulates = inst + "Inst redis-common (2 Debian)\n"
			d.beside = "Inst redis-common (2 Debian)\nInst redis-tools [" + older + "] (" + newer + " Debian)\n"
		}, "a rollback to redis-server " + older + " would be impossible because it conflicts with dependencies of the new version: the installation would also change unrelated packages (redis-tools"},
		"a package that breaks the old version": {func(d *debian) {
			d.offered["redis-common=2"] = nil
			d.simulates = inst + "Inst redis-common (2 Debian)\n"
			d.beside = "Remv redis-tools [" + older + "]\nInst redis-common (2 Debian)\n"
		}, "a rollback to redis-server " + older + " would be impossible because it conflicts with dependencies of the new version: the installation would remove redis-tools"},
		"a source without the file": {func(d *debian) {
			d.fails = map[string]string{"apt-get -q -o APT::Sandbox::User=root download redis-server=" + newer: "E: Failed to fetch http://…  404  Not Found"}
		}, "cannot download redis-server " + newer + " from any package repository"},
		"another package that lacks something": {func(d *debian) {
			d.fails = map[string]string{"apt-get install -s": "E: Unmet dependencies. Try 'apt --fix-broken install' with no packages (or specify a solution)."}
		}, "run apt-get -f install first"},
		"the dependencies conflict": {func(d *debian) { d.fails = map[string]string{"apt-get install -s": "unmet dependencies"} }, "unmet dependencies"},
		"no rollback": {func(d *debian) {
			delete(d.offered, "redis-tools="+older)
			d.fails = map[string]string{"dpkg-repack": "no such file"}
		}, "a rollback would be impossible"},
	} {
		d := newDebian()
		tt.change(d)
		a := d.apt(t)
		err := a.Stage(t.Context(), server(newer), 2)
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want an error with %q", name, err, tt.want)
		}
		if want := slices.Contains(hosts, name); unready(err) != want {
			t.Errorf("%s: host not ready: got %t, want %t", name, !want, want)
		}
		if _, err := a.Keep.Read(server(newer)); !errors.Is(err, install.ErrNotStaged) {
			t.Errorf("%s: the package counts as cached: %v", name, err)
		}
		if d.installs() > 0 || d.held != nil {
			t.Errorf("%s: the host was changed: %q", name, d.ran)
		}
	}
}

func TestAptStagingUsesLocalPackages(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		change func(*debian)
		keeps  int // files of the newer version
	}{
		"one repository fails to refresh": {func(d *debian) {
			d.later = map[string]map[string]string{"redis-server=" + newer: d.offered["redis-server="+newer]}
			delete(d.offered, "redis-server="+newer)
			d.fails = map[string]string{"apt-get update": "E: Some index files failed to download."}
		}, 2},
		"the version appears after a repository refresh": {func(d *debian) {
			d.later = map[string]map[string]string{"redis-server=" + newer: d.offered["redis-server="+newer]}
			delete(d.offered, "redis-server="+newer)
		}, 2},
		"a new dependency": {func(d *debian) {
			d.offered["libjemalloc2=5.3"] = nil
			d.beside = "Inst libjemalloc2 (5.3 Debian [amd64])\n"
			d.simulates = "Inst libjemalloc2 (5.3 Debian [amd64])\nInst redis-server [" + older + "] (" + newer + " Debian) []\nInst redis-tools [" + older + "] (" + newer + " Debian)\n"
		}, 3},
		"the old version in apt's cache": {func(d *debian) {
			d.cache = map[string]string{"redis-server=" + older: "", "redis-tools=" + older: ""}
			delete(d.offered, "redis-tools="+older)
		}, 2},
		"the old version is rebuilt by dpkg-repack": {func(d *debian) { delete(d.offered, "redis-tools="+older) }, 2},
		"a first installation": {func(d *debian) {
			delete(d.installed, "redis-server")
			delete(d.installed, "redis-tools")
		}, 2},
	} {
		d := newDebian()
		tt.change(d)
		a := d.apt(t)
		if err := a.Stage(t.Context(), server(newer), 2); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if kept, err := a.Keep.Read(server(newer)); err != nil || len(kept.Files) != tt.keeps {
			t.Errorf("%s: cached %+v, %v; want %d files", name, kept.Files, err, tt.keeps)
		}
	}
}

// Every staging rechecks cached packages for new conflicts, even if the repositories no longer
// offer them.
func TestAptStagingRechecksCachedPackages(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		change func(*debian)
		want   string // of the error; empty when there is none
	}{
		"nothing has changed":                          {func(*debian) {}, ""},
		"the repositories no longer offer the package": {func(d *debian) { d.offered = map[string]map[string]string{} }, ""},
		"a lock":        {func(d *debian) { d.lock = "unattended-upgr (process 7)" }, "the package manager is locked"},
		"a broken dpkg": {func(d *debian) { d.audit = "libc6 is half configured" }, "dpkg --configure -a"},
		"no room":       {func(d *debian) { d.room = 1 << 20 }, "not enough disk space"},
		"the installation would now remove a package": {func(d *debian) { d.simulates = "Remv redis-sentinel [7]\n" }, "would remove redis-sentinel"},
	} {
		d := newDebian()
		a := d.apt(t)
		if err := a.Stage(t.Context(), server(newer), 2); err != nil {
			t.Fatal(err)
		}
		tt.change(d)
		err := a.Stage(t.Context(), server(newer), 2)
		if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%s: got %v, want %q", name, err, tt.want)
		}
		if want := slices.Contains(hosts, name); unready(err) != want {
			t.Errorf("%s: host not ready: got %t, want %t", name, !want, want)
		}
		if _, err := a.Keep.Read(server(newer)); err != nil {
			t.Errorf("%s: the package is no longer cached: %v", name, err)
		}
		if d.installs() > 0 {
			t.Errorf("%s: the host was changed: %q", name, d.ran)
		}
	}
}

func TestAptSwitchErrors(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		change func(*testing.T, *debian, install.Manager)
		want   string
	}{
		"package scripts could start services": {func(_ *testing.T, d *debian, _ install.Manager) { d.loud = true }, "package scripts could start or stop services"},
		"a cached file was modified": {func(t *testing.T, _ *debian, a install.Manager) {
			files, _ := filepath.Glob(filepath.Join(string(a.Keep), "redis-server@*u10", "redis-tools*"))
			raw, err := os.ReadFile(files[0])
			if err == nil {
				raw[0] ^= 1
				err = os.WriteFile(files[0], raw, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
		}, "when it was cached"},
		"the cache was deleted": {func(t *testing.T, _ *debian, a install.Manager) {
			if err := os.RemoveAll(string(a.Keep)); err != nil {
				t.Fatal(err)
			}
		}, "not staged"},
		"a lock": {func(_ *testing.T, d *debian, _ install.Manager) { d.lock = "apt-get (process 7)" }, "locked"},
		"the installation would remove a package": {func(_ *testing.T, d *debian, _ install.Manager) { d.simulates = "Remv redis [7]\n" }, "would remove redis"},
		"apt fails": {func(_ *testing.T, d *debian, _ install.Manager) {
			d.fails = map[string]string{"apt-get install --no-remove": "dpkg: error"}
		}, "dpkg: error"},
		"apt would install nothing": {func(_ *testing.T, d *debian, _ install.Manager) { d.simulates = "nothing\n" }, "apt would do nothing"},
		"the repair of dpkg fails": {func(_ *testing.T, d *debian, _ install.Manager) {
			d.audit, d.fails = "broken", map[string]string{"dpkg --configure": "no"}
		}, "automatic repair failed"},
		"apt-mark hold fails": {func(_ *testing.T, d *debian, _ install.Manager) { d.fails = map[string]string{"apt-mark": "read-only"} }, "read-only"},
	} {
		d := newDebian()
		a := d.apt(t)
		if err := a.Stage(t.Context(), server(newer), 2); err != nil {
			t.Fatal(err)
		}
		tt.change(t, d, a)
		err := a.Switch(t.Context(), server(newer))
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want an error with %q", name, err, tt.want)
		}
		if want := name == "a lock"; unready(err) != want { // other failures may be the package's fault
			t.Errorf("%s: host not ready: got %t, want %t", name, !want, want)
		}
	}
}

// A switch interrupted by a power failure is completed by the next one.
func TestInterruptedAptSwitchIsRepaired(t *testing.T) {
	t.Parallel()
	d := newDebian()
	a := d.apt(t)
	if err := a.Stage(t.Context(), server(newer), 2); err != nil {
		t.Fatal(err)
	}
	d.audit = "redis-tools is unpacked and not configured"
	if err := a.Switch(t.Context(), server(newer)); err != nil || d.installed["redis-server"] != newer {
		t.Errorf("got %v, and the host has %v", err, d.installed)
	}
	d.audit, d.halves = "redis-tools is in a mess", []string{"redis-tools"}
	delete(d.installed, "redis-tools")
	if err := a.Switch(t.Context(), server(older)); err != nil || d.installed["redis-server"] != older || d.installed["redis-tools"] != older {
		t.Errorf("half unpacked: got %v, and the host has %v", err, d.installed)
	}
	d.audit, d.halves = "libc6 is in a mess", []string{"libc6"}
	if err := a.Switch(t.Context(), server(newer)); err == nil || !strings.Contains(err.Error(), "run dpkg --configure -a") || d.installed["redis-server"] != older {
		t.Errorf("an unrelated broken package: got %v, and the host has %v; want it left to the operator", err, d.installed)
	}
}

func TestInterruptedExtraPackageIsCompleted(t *testing.T) {
	t.Parallel()
	d := newDebian()
	const name = "redis-server-json"
	d.later = map[string]map[string]string{name + "=1": {}}
	a := d.apt(t)
	d.fails = map[string]string{"apt-get install --no-remove": "killed"}
	d.during = func() { d.audit, d.halves = name+" is in a mess", []string{name} }
	if err := a.Add(t.Context(), name); err == nil {
		t.Fatal("the interrupted installation succeeded")
	}
	d.fails, d.during, d.later, d.offered = nil, nil, nil, nil
	if err := a.Add(t.Context(), name); err != nil || d.installed[name] != "1" || d.held != nil {
		t.Errorf("got %v, and the host has %v and holds %v", err, d.installed, d.held)
	}
	if err := a.Add(t.Context(), "postgresql-17"); err == nil || !strings.Contains(err.Error(), "would install the server") {
		t.Errorf("a server: got %v", err)
	}
}

func TestExtraPackageFollowsAptsPreferences(t *testing.T) {
	t.Parallel()
	const name, source = "redis-server-json", "        500 file:/srv ./ Packages\n"
	for _, tt := range []struct{ candidate, table, want string }{
		{"2.24", "3.0 100, 2.24 500, 2.9 500", "2.24"}, // 3.0 is a backport
		{"2.9", "3.0 500, 2.24 500, 2.9 1001 (phased 50%)", "2.9"},
		{"(none)", "3.0 -1, 2.24 -1, 2.9 -1", ""},
	} {
		d := newDebian()
		d.later = map[string]map[string]string{name + "=3.0": {}, name + "=2.24": {}, name + "=2.9": {}}
		d.policy = name + ":\n  Installed: (none)\n  Candidate: " + tt.candidate + "\n  Version table:\n" +
			strings.ReplaceAll(tt.table, ", ", "\n"+source) + "\n" + source
		if err := d.apt(t).Add(t.Context(), name); d.installed[name] != tt.want || (err == nil) != (tt.want != "") {
			t.Errorf("%s: got %q, %v; want %q", tt.table, d.installed[name], err, tt.want)
		}
	}
}

func TestCachedPackagesArePruned(t *testing.T) {
	t.Parallel()
	d := newDebian()
	a := d.apt(t)
	versions := []string{older, newer, "5:7-u11", "5:7-u12"}
	for _, v := range versions {
		d.offered["redis-server="+v] = map[string]string{"Depends": "redis-tools (= " + v + ")"}
		d.offered["redis-tools="+v] = nil
		if err := errors.Join(a.Stage(t.Context(), server(v), 2), a.Switch(t.Context(), server(v))); err != nil {
			t.Fatal(err)
		}
	}
	for i, v := range versions {
		if _, err := a.Keep.Read(server(v)); (err == nil) != (i >= 2) {
			t.Errorf("%s is kept: %v", v, err)
		}
	}
}
