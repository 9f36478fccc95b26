// Package packaging_test tests the OS packages. Tests that need them are skipped unless
// LAB_PACKAGES names a directory with three builds: first, again (a rebuild of first) and next (a
// later version with a different agent.yaml). scripts/lab/test builds them.
package packaging_test

import (
	"bytes"
	"debug/elf"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ferryman/model"
)

// run returns a command's output and whether it succeeded.
func run(t *testing.T, program string, args ...string) (string, bool) {
	t.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil && len(out) == 0 {
		out = []byte(err.Error())
	}
	return string(out), err == nil
}

// must is like run, but fails the test if the command fails.
func must(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, ok := run(t, program, args...)
	if !ok {
		t.Fatalf("%s %s:\n%s", program, strings.Join(args, " "), out)
	}
	return out
}

// needs skips the test if a program is not installed.
func needs(t *testing.T, program string) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("%s is not installed; scripts/lab/test runs this", program)
	}
}

// packages returns the package files of one version and format.
func packages(t *testing.T, version, format string) []string {
	t.Helper()
	dir := os.Getenv("LAB_PACKAGES")
	if dir == "" {
		t.Skip("there are no packages here; scripts/lab/test runs this")
	}
	found, err := filepath.Glob(filepath.Join(dir, version, "*."+format))
	if err != nil || len(found) == 0 {
		t.Fatalf("packages of version %s and format %s: got %v, %v; want at least one", version, format, found, err)
	}
	return found
}

// The package scripts must reject unknown arguments, and do nothing for the arguments listed here.
// Tests on a host cover the remaining arguments.
func TestMaintainerScriptArguments(t *testing.T) {
	t.Parallel()
	for script, arguments := range map[string][]string{
		"postinst": {"abort-upgrade", "abort-deconfigure", "triggered"},
		"prerm":    {"upgrade 1.0", "failed-upgrade 1.0", "deconfigure in-favour other 1.0", "1", "2"},
		"postrm":   {"upgrade 1.0", "failed-upgrade 1.0", "abort-install", "abort-upgrade 1.0", "1", "2"},
	} {
		path := filepath.Join("scripts", script)
		for _, shell := range []string{"dash", "sh"} {
			if _, err := exec.LookPath(shell); err == nil {
				must(t, shell, "-n", path)
			}
		}
		for _, args := range arguments {
			if out, ok := run(t, path, strings.Fields(args)...); !ok || out != "" {
				t.Errorf("%s %s: got %q; want that it does nothing", script, args, out)
			}
		}
		for _, args := range [][]string{nil, {"nonsense"}} {
			if out, ok := run(t, path, args...); ok || !strings.Contains(out, "unknown argument") {
				t.Errorf("%s %v: got %q; want it refused", script, args, out)
			}
		}
	}
}

func TestUnitsAreHardened(t *testing.T) {
	t.Parallel()
	needs(t, "systemd-analyze")
	units, err := filepath.Glob("systemd/*.service")
	if err != nil || len(units) < 3 {
		t.Fatalf("units: got %v, %v", units, err)
	}
	for _, unit := range units {
		if unit == "systemd/ferryman-host@.service" {
			continue // it runs root's own program, which upgrades the kernel and the boot loader
		}
		most := "25" // systemd-analyze's exposure score, in tenths
		if unit == "systemd/ferryman-install@.service" {
			most = "35" // it runs as root and writes anywhere on the host
		}
		if unit == "systemd/ferryman-protect-backups.service" {
			most = "50" // it mounts for the whole host, which most settings would prevent with a namespace
		}
		out, ok := run(t, "systemd-analyze", "security", "--offline=true", "--no-pager", "--threshold="+most, unit)
		lines := strings.Split(strings.TrimSpace(out), "\n")
		t.Log(lines[len(lines)-1])
		if !ok {
			t.Errorf("%s: an exposure of %s tenths or less is wanted:\n%s", unit, most, out)
		}
	}
}

// systemd must restart the agent whatever its exit status, because an unconfirmed agent upgrade is
// rolled back at the next start. Only ExitStay keeps the agent down, and it does not count as a
// failure.
func TestAgentUnitAlwaysRestarts(t *testing.T) {
	t.Parallel()
	unit, err := os.ReadFile("systemd/ferryman.service")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"StartLimitIntervalSec=0", "Restart=always",
		fmt.Sprintf("RestartPreventExitStatus=%d", model.ExitStay),
		fmt.Sprintf("SuccessExitStatus=%d %d", model.ExitRestart, model.ExitStay),
	} {
		if !strings.Contains(string(unit), "\n"+want+"\n") {
			t.Errorf("%s is not in the unit", want)
		}
	}
}

// The template units for named instances must equal the default units apart from the instance name,
// so that they get every fix and restriction.
func TestTemplatesMatchTheDefaultUnits(t *testing.T) {
	t.Parallel()
	plain := strings.NewReplacer(", instance %i", "", " --instance %i", "", "instances/%i/", "", "@%i", "")
	for _, name := range []string{"ferryman", "ferryman-guard"} {
		_, want, _ := strings.Cut(must(t, "cat", "systemd/"+name+".service"), "[Unit]")
		_, template, _ := strings.Cut(must(t, "cat", "systemd/"+name+"@.service"), "[Unit]")
		if plain.Replace(template) != want {
			t.Errorf("%s@.service differs from %[1]s.service in more than the instance's name", name)
		}
		for _, shared := range []string{"/run/ferryman/", "Directory=ferryman\n", "restart-required\n", "guard.service"} {
			if strings.Contains(template, shared) {
				t.Errorf("%s@.service uses %q of the default instance", name, shared)
			}
		}
	}
}

func TestPackagesAreReproducible(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"deb", "rpm", "apk", "pkg.tar.zst"} {
		for _, path := range packages(t, "first", format) {
			a, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			b, err := os.ReadFile(filepath.Join(os.Getenv("LAB_PACKAGES"), "again", filepath.Base(path)))
			if err != nil {
				t.Fatal(err)
			}
			t.Logf("%s: %d bytes", filepath.Base(path), len(a))
			if !bytes.Equal(a, b) {
				t.Errorf("%s: built twice, and not the same", filepath.Base(path))
			}
		}
	}
}

// Packages built in another clone, with a different path, umask, locale and time zone, are
// byte-identical for each architecture.
func TestPackagesOfTwoClones(t *testing.T) {
	t.Parallel()
	programs := map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}
	for _, deb := range packages(t, "clone-1", "deb") {
		arch := strings.TrimSpace(must(t, "dpkg-deb", "--field", deb, "Architecture"))
		dir := t.TempDir()
		must(t, "dpkg-deb", "--extract", deb, dir)
		program, err := elf.Open(filepath.Join(dir, "usr/bin/ferryman"))
		if err != nil {
			t.Fatal(err)
		}
		if want, ok := programs[arch]; !ok || program.Machine != want {
			t.Errorf("%s: got a program for %v, want %v", filepath.Base(deb), program.Machine, want)
		}
		delete(programs, arch)
		_ = program.Close()
	}
	if len(programs) > 0 {
		t.Errorf("no package is for %v", programs)
	}
	names := func(version string) (names []string) {
		for _, path := range packages(t, version, "*") {
			names = append(names, filepath.Base(path))
		}
		return names
	}
	first := names("clone-1")
	if again := names("clone-2"); len(first) != 10 || !slices.Equal(first, again) {
		t.Errorf("got %v and %v; want four packages and a release for each of two architectures, twice", first, again)
	}
	for _, name := range first {
		sum := func(version string) string {
			out := must(t, "sha256sum", filepath.Join(os.Getenv("LAB_PACKAGES"), version, name))
			return strings.Fields(out)[0]
		}
		if a, b := sum("clone-1"), sum("clone-2"); a != b {
			t.Errorf("%s: made in two clones, and not the same: %s, %s", name, a, b)
		}
	}
}

func TestPackagesHaveTheirManual(t *testing.T) {
	t.Parallel()
	for _, list := range []struct {
		format, zsh string
		command     []string
	}{
		{"deb", "/usr/share/zsh/vendor-completions/_ferryman", []string{"dpkg-deb", "--contents"}},
		{"rpm", "/usr/share/zsh/site-functions/_ferryman", []string{"rpm", "--query", "--list", "--package"}},
	} {
		for _, path := range packages(t, "first", list.format) {
			needs(t, list.command[0])
			files := must(t, list.command[0], append(list.command[1:], path)...)
			for _, want := range []string{
				"/usr/share/man/man1/ferryman.1.gz", "/usr/share/man/man5/ferryman-agent.yaml.5.gz", "/usr/share/man/man8/ferryman-service.8.gz",
				"/usr/share/bash-completion/completions/ferryman", list.zsh, "/usr/share/fish/vendor_completions.d/ferryman.fish",
				"/usr/share/doc/ferryman/CHANGELOG.md", "/usr/share/doc/ferryman/docs/operations/troubleshooting.md", "/usr/share/doc/ferryman/docs/decisions/README.md",
			} {
				if !strings.Contains(files, want+"\n") {
					t.Errorf("%s is not in %s", want, path)
				}
			}
		}
	}
}

func TestLintianFindsNoErrors(t *testing.T) {
	t.Parallel()
	debs := packages(t, "first", "deb")
	needs(t, "lintian")
	if out, ok := run(t, "lintian", append([]string{"--allow-root", "--fail-on", "error", "--tag-display-limit", "0"}, debs...)...); !ok {
		t.Errorf("lintian:\n%s", out)
	} else {
		t.Log(out)
	}
}

func TestRpmlintFindsNoErrors(t *testing.T) {
	t.Parallel()
	rpms := packages(t, "first", "rpm")
	needs(t, "rpmlint")
	out, ok := run(t, "rpmlint", append([]string{"--config", "rpmlint.toml"}, rpms...)...)
	if t.Log(out); !ok {
		t.Error("rpmlint finds errors")
	}
}

// Debian's rpm can install the package only into a directory, without its dependencies and scripts.
func TestRPMInstalls(t *testing.T) {
	t.Parallel()
	rpms := packages(t, "first", "rpm")
	needs(t, "rpm")
	root := t.TempDir()
	must(t, "rpm", "--root", root, "--initdb")
	must(t, "rpm", "--root", root, "--install", "--nodeps", "--noscripts", "--ignorearch", "--nosignature", rpms[0])
	for path, mode := range map[string]fs.FileMode{
		"usr/bin/ferryman": 0o755, "etc/ferryman/agent.yaml": 0o640, "etc/ferryman/agent.d": 0o750 | fs.ModeDir, "usr/lib/systemd/system/ferryman.service": 0o644,
	} {
		if info, err := os.Stat(filepath.Join(root, path)); err != nil || info.Mode() != mode {
			t.Errorf("%s: got %v, %v; want mode %v", path, info, err, mode)
		}
	}
	for _, script := range []string{"postinstall program: /bin/sh", "preuninstall program: /bin/sh", "postuninstall program: /bin/sh"} {
		if out := must(t, "rpm", "--root", root, "--query", "--scripts", "ferryman"); !strings.Contains(out, strings.SplitN(script, " ", 2)[0]) {
			t.Errorf("scripts of the rpm: no %s in\n%s", script, out)
		}
	}
	if out := must(t, "rpm", "--root", root, "--query", "--configfiles", "ferryman"); !strings.Contains(out, "/etc/ferryman/agent.yaml") {
		t.Errorf("configuration files of the rpm: got %q", out)
	}
	must(t, "rpm", "--root", root, "--erase", "--noscripts", "--nodeps", "ferryman")
}
