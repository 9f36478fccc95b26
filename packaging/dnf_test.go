package packaging_test

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/installer"
	"ferryman/model"
	"ferryman/upgrade/install"
)

//go:embed testdata/lab-rpms
var makeRpms string

// redis returns one of the Redis packages that the lab builds.
func redis(release string) model.Package {
	return model.Package{Name: "redis-server", Version: "5:7.0.15-" + release}
}

// fedora is a Debian host that imitates an RPM-based one.
type fedora struct {
	installer.Client
	install.Manager
}

func newFedora(t *testing.T) *fedora {
	t.Helper()
	write(t, "/srv/lab-rpms", makeRpms)
	must(t, "bash", "/srv/lab-rpms")
	must(t, "rm", "/usr/bin/apt-cache")
	signedRPM(t, "first")
	write(t, "/etc/yum.repos.d/ferryman.repo", ferrymanRepo)
	must(t, "dnf", "install", "-y", "-q", "sh", "lib-1-1", "other", "redis-server-7.0.15-u7", "redis-doc-7.0.15-u7", "ferryman")
	write(t, "/etc/ferryman/agent.yaml", "node: {name: n1, address: \"127.0.0.1:7440\"}\nsource: {file: /etc/ferryman/desired.yaml}\n"+
		"database: {engine: redis, address: \"127.0.0.1:6379\", supervisor: systemd, unit: redis-server, data_dir: /var/lib/redis}\n")
	must(t, "chgrp", "ferryman", "/etc/ferryman/agent.yaml")
	write(t, "/etc/ferryman/packages", "redis-server\n")
	must(t, "mkdir", "-p", installer.RunDir) // normally created when the agent starts
	must(t, "systemctl", "daemon-reload")
	must(t, "systemctl", "restart", "redis-server")
	keep := install.Keep(installer.KeepDir(installer.StateDir))
	tool, err := install.ToolOf(install.OnHost{}, keep)
	if err != nil {
		t.Fatal(err)
	}
	f := &fedora{Keep: keep, Host: install.OnHost{}, Patience: time.Millisecond, Tool: tool}
	f.Client = installer.Client{Run: installer.RunDir, State: installer.StateDir, Envelope: func() []byte { return nil }, Look: tool.Installed,
		Once: func(_ context.Context, unit string) error {
			if out, ok := run(t, "systemctl", "start", unit); !ok {
				return errors.New(out)
			}
			return nil
		}}
	return f
}

// stage and change send their requests to the installer's unit, which runs as root.
func (f *fedora) stage(t *testing.T, p model.Package) error {
	t.Helper()
	return f.Client.Stage(t.Context(), "redis/lab", p)
}

func (f *fedora) change(t *testing.T, p model.Package) error {
	t.Helper()
	return f.Client.Switch(t.Context(), "redis/lab", p)
}

// touched returns a snapshot of everything that a refused request must leave unchanged.
func (f *fedora) touched(t *testing.T) map[string]string {
	t.Helper()
	return map[string]string{"packages": must(t, "sh", "-c", "rpm -qa | sort"), "process": property(t, "redis-server", "InvocationID"),
		"held": must(t, "cat", "/etc/dnf/dnf.conf")}
}

// has checks that exactly this release is installed, that rpm verifies it, and that it is held.
func (f *fedora) has(t *testing.T, release string) {
	t.Helper()
	want := "redis-doc-7.0.15-" + release + "\nredis-server-7.0.15-" + release + "\nredis-tools-7.0.15-" + release + "\n"
	if got := must(t, "sh", "-c", `rpm -qa --qf '%{NAME}-%{VERSION}-%{RELEASE}\n' 'redis-*' | sort`); got != want {
		t.Errorf("the host has %q, want %q", got, want)
	}
	if out, ok := run(t, "rpm", "-V", "redis-server", "redis-tools", "redis-doc"); !ok {
		t.Errorf("%s is not whole: %s", release, out)
	}
	if got, err := f.Client.Installed("redis-server"); err != nil || got != redis(release).Version {
		t.Errorf("installed is %q, %v; want %s", got, err, release)
	}
	held := strings.Fields(must(t, "sed", "-n", "s/^excludepkgs=//p", "/etc/dnf/dnf.conf"))
	if slices.Sort(held); !slices.Equal(held, []string{"redis-doc", "redis-server", "redis-tools"}) {
		t.Errorf("held are %v", held)
	}
	if got := property(t, "redis-server", "NeedDaemonReload"); got != "no" {
		t.Errorf("systemd has not read the new unit: NeedDaemonReload=%s", got)
	}
}

// TestDnfOnAHost upgrades and downgrades Redis RPMs through the installer. It runs on a Debian host
// with systemd, rpm, and dnf 4 or 5.
func TestDnfOnAHost(t *testing.T) {
	onHost(t)
	began := time.Now()
	f := newFedora(t)
	t.Logf("the host is ready after %s", time.Since(began).Round(100*time.Millisecond))
	for _, scene := range []struct {
		name string
		play func(*testing.T)
	}{
		{"unsafe changes are refused beforehand", f.refuses},
		{"an extra package", f.extra},
		{"forth, held, and back without a source", f.forthAndBack},
		{"rollback after a failing script", f.fails},
		{"cut off", f.cutOff},
		{"the signed repository", f.repository},
		{"agent", f.agent},
		{"another Ferryman", f.another},
		{"the removal of a member", f.removal},
	} {
		at := time.Now()
		if !t.Run(scene.name, scene.play) {
			return
		}
		t.Logf("%s: %s", scene.name, time.Since(at).Round(100*time.Millisecond))
	}
}

// holdLock returns a script that leaves a process behind which has an fcntl lock on a file.
func holdLock(path string) string {
	return `rm -f /srv/locked; perl -e 'use Fcntl; open F, ">>", "` + path + `"; fcntl(F, F_SETLK, pack("s s x4 q q i", F_WRLCK, 0 * time, 0, 0, 0)) or die; ` +
		`open G, ">/srv/locked"; sleep 60' & echo $! >/srv/pid; for i in $(seq 100); do [ -e /srv/locked ] || sleep 0.05; done`
}

func (f *fedora) refuses(t *testing.T) {
	dnfRuns, holder := "sleep 60 & echo $! | tee /srv/pid >/var/lib/dnf/rpmdb_lock.pid", "sleep"
	if f.Tool.(install.Dnf).V5 {
		dnfRuns, holder = holdLock("/run/dnf/rpmtransaction.lock"), "perl"
	}
	for _, scene := range []struct {
		p        model.Package
		do, undo string
		want     string
	}{
		{redis("u99"), "", "", "no package repository of this host offers redis-server 5:7.0.15-u99 (available versions: 5:7.0.15-"},
		{redis("unsigned"), "", "", "not signed by a key that rpm trusts"},
		// The installer must not let dnf import the repository's key. The snapshot includes rpm's
		// keys, so it would reveal an import.
		{redis("u10"), "rpm -e --allmatches gpg-pubkey", "rpm --import /srv/key.asc", "not signed by a key that rpm trusts"},
		{redis("unsigned"), "sed -i s/gpgcheck=1/gpgcheck=0/ /etc/yum.repos.d/lab.repo", "sed -i s/gpgcheck=0/gpgcheck=1/ /etc/yum.repos.d/lab.repo", "not signed by a key that rpm trusts"},
		{redis("u10"), "mv /srv/r/redis-tools-7.0.15-u7* /srv/gone && createrepo_c -q /srv/r && dnf -y -q makecache --refresh", "mkdir -p /var/cache/dnf/mine/packages && mv /srv/gone/* /var/cache/dnf/mine/packages",
			"a rollback would be impossible because the installed version of redis-server (5:7.0.15-u7"},
		{redis("u10"), "mkdir /srv/lost && mv /srv/r/redis-server-7.0.15-u10* /srv/lost; python3 -m http.server --bind 127.0.0.1 --directory /srv/r 8099 & echo $! >/srv/pid; " +
			"sed -i s,file:///srv/r,http://127.0.0.1:8099, /etc/yum.repos.d/lab.repo; until dnf -y -q makecache; do sleep 0.1; done",
			"kill $(cat /srv/pid); sed -i s,http://127.0.0.1:8099,file:///srv/r, /etc/yum.repos.d/lab.repo; mv /srv/lost/* /srv/r", "cannot download redis-server-5:7.0.15-u10"},
		{redis("removes"), "", "", "would remove other"},
		{redis("splits"), "", "", "redis-server = 5:7.0.15-splits is needed by"},
		{redis("takes"), "", "", "/usr/share/doc/redis/release"},
		{redis("touches"), "", "", "the installation would also change unrelated packages (lib 1-1 → 2-1"},
		{redis("u10"), dnfRuns, "kill $(cat /srv/pid)", "the package manager is locked: " + holder},
		{redis("u10"), holdLock("/var/lib/rpm/.rpm.lock"), "kill $(cat /srv/pid)", "the package manager is locked: perl"},
		{redis("u10"), "cp -a /var/lib/rpm /srv/rpm && dd if=/dev/urandom of=/var/lib/rpm/rpmdb.sqlite bs=4k seek=1 count=8 conv=notrunc status=none", "rm -r /var/lib/rpm && mv /srv/rpm /var/lib/rpm", "the package manager needs repair: "},
		{redis("u10"), "mkdir -p " + string(f.Keep) + " && mount -t tmpfs -o size=8M none " + string(f.Keep), "umount " + string(f.Keep), "not enough disk space: the file system of /var/lib/ferryman-install/kept has"},
	} {
		at := time.Now()
		if scene.do != "" {
			must(t, "sh", "-c", "exec >/dev/null 2>&1; "+scene.do)
		}
		before := map[string]string{}
		if !strings.Contains(scene.want, "needs repair") {
			before = f.touched(t)
		}
		err := f.Manager.Stage(t.Context(), scene.p, 2)
		if err == nil || !strings.Contains(err.Error(), scene.want) {
			t.Errorf("%s, %s: got %v, want an error with %q", scene.p.Version, scene.do, err, scene.want)
		}
		if _, err := f.Keep.Read(scene.p); err == nil {
			t.Errorf("%s, %s: it counts as kept", scene.p.Version, scene.do)
		}
		if len(before) > 0 {
			if after := f.touched(t); !maps.Equal(before, after) {
				t.Errorf("%s, %s: something was touched: before %q, after %q", scene.p.Version, scene.do, before, after)
			}
		}
		if scene.undo != "" {
			must(t, "sh", "-c", scene.undo)
		}
		t.Logf("%s after %s", scene.want, time.Since(at).Round(100*time.Millisecond))
	}
	if kept, err := f.Keep.Read(redis("u7")); err != nil || len(kept.Files) != 3 {
		t.Errorf("the packages kept for rollback, one of which is only in dnf's cache: got %+v, %v", kept, err)
	}
	// Outside the installer's unit, package scripts could start services.
	if err := f.Manager.Switch(t.Context(), redis("u7")); err == nil || !strings.Contains(err.Error(), "package scripts could start or stop services") {
		t.Errorf("a switch outside of the unit: got %v", err)
	}
}

// extra installs a package whose newest version would change another one.
func (f *fedora) extra(t *testing.T) {
	write(t, "/etc/ferryman/packages", "redis-server\nextension\n")
	install := func(want string) {
		t.Helper()
		if err := f.Client.Add(t.Context(), "extension"); err != nil {
			t.Fatal(err)
		}
		same(t, "the version", must(t, "rpm", "-q", "--qf", "%{VERSION}", "extension"), want)
		must(t, "rpm", "-e", "extension")
	}
	install("2.24")
	must(t, "sh", "-c", `mkdir /srv/first && cp /srv/r/extension-2.9-* /srv/first && createrepo_c -q /srv/first &&
		sed 's/^\[.*/[first]\npriority=1/; s,/srv/r$,/srv/first,' /etc/yum.repos.d/lab.repo >/etc/yum.repos.d/first.repo`)
	install("2.9")
	must(t, "rm", "/etc/yum.repos.d/first.repo")
}

func (f *fedora) forthAndBack(t *testing.T) {
	process := property(t, "redis-server", "InvocationID")
	// Stage the installed version, as if the first desired state had named it. The installer
	// notices that redis-doc requires exactly this version only when the version changes.
	must(t, "rm", "-r", string(f.Keep))
	if err := f.stage(t, redis("u7")); err != nil {
		t.Fatal(err)
	}
	if err := f.stage(t, redis("u10")); err != nil {
		t.Fatal(err)
	}
	must(t, "mv", "/srv/r", "/srv/elsewhere")
	for _, release := range []string{"u10", "u7", "u10", "u7"} {
		must(t, "rm", "-f", "/srv/ran")
		if err := f.change(t, redis(release)); err != nil {
			t.Fatal(err)
		}
		f.has(t, release)
		if ran := must(t, "cat", "/srv/ran"); strings.Count(ran, "\n") != 2 || strings.Contains(ran, "failed") {
			t.Errorf("%s: the scripts said %q; want that two ran, and that nothing of systemctl's failed", release, ran)
		}
	}
	must(t, "mv", "/srv/elsewhere", "/srv/r")
	// An unrelated dnf upgrade does not affect Redis either.
	must(t, "dnf", "upgrade", "-y", "-q")
	if got := strings.TrimSpace(must(t, "rpm", "-q", "lib", "new")); got != "lib-2-1.x86_64\nnew-1-1.x86_64" {
		t.Errorf("after dnf upgrade: got %q", got)
	}
	f.has(t, "u7")
	if now := property(t, "redis-server", "InvocationID"); now != process || property(t, "redis-server", "Markers") != "" {
		t.Error("a script restarted the database, or marked it so that the next one does")
	}
	// In a manual installation, the same scripts do restart the database.
	must(t, "sh", "-c", "rpm -U --replacepkgs "+string(f.Keep)+"/*u7/*.rpm")
	if now := property(t, "redis-server", "InvocationID"); now == process {
		t.Error("the scripts of this package restart nothing anyway")
	}
}

func (f *fedora) fails(t *testing.T) {
	if err := f.stage(t, redis("fails")); err != nil {
		t.Fatal(err)
	}
	if err := f.change(t, redis("fails")); err == nil || !strings.Contains(err.Error(), "scriptlet failed") {
		t.Errorf("a switch whose script fails: got %v", err)
	}
	if got, err := f.Client.Installed("redis-server"); err != nil || got != "" {
		t.Errorf("afterwards installed is %q, %v; want none that is whole", got, err)
	}
	if err := f.change(t, redis("u7")); err != nil {
		t.Fatal(err)
	}
	f.has(t, "u7")
}

// cutOff kills the installer's unit and rpm during a transaction.
func (f *fedora) cutOff(t *testing.T) {
	cut := func(release string) {
		t.Helper()
		if err := f.stage(t, redis(release)); err != nil {
			t.Fatal(err)
		}
		write(t, "/srv/die", "")
		if err := f.change(t, redis(release)); err == nil {
			t.Fatalf("%s: it was not cut off", release)
		}
		t.Log(strings.Join(strings.Fields(must(t, "sh", "-c", "rpm -qa 'redis-*' | sort")), " "))
		if got, err := f.Client.Installed("redis-server"); err != nil || got != "" {
			t.Errorf("%s: installed is %q, %v; want none that is whole", release, got, err)
		}
		if err := f.stage(t, redis("u10")); err == nil || !strings.Contains(err.Error(), "a package installation was interrupted") {
			t.Errorf("%s: stage another: got %v", release, err)
		}
	}
	// rpm lists both versions, and the step is retried.
	cut("late")
	if err := f.change(t, redis("late")); err != nil {
		t.Fatal(err)
	}
	f.has(t, "late")
	// The same interruption, followed by a rollback.
	if err := f.change(t, redis("u7")); err != nil {
		t.Fatal(err)
	}
	cut("late")
	if err := f.change(t, redis("u7")); err != nil {
		t.Fatal(err)
	}
	f.has(t, "u7")
	// rpm lists only the old version, but its files may be from either version.
	cut("early")
	write(t, "/usr/bin/redis-check-rdb", "half of it")
	if err := f.change(t, redis("u7")); err != nil {
		t.Fatal(err)
	}
	f.has(t, "u7")
}

// agent upgrades a node through the desired state, and rolls back from a version that cannot be
// installed.
func (f *fedora) agent(t *testing.T) {
	must(t, "systemctl", "stop", "redis-server")
	must(t, "sh", "-c", "rm -rf /var/lib/redis/* "+string(f.Keep)+" /run/ferryman")
	generation := 4
	want := func(release string) {
		generation++
		var releases []string
		for _, r := range []string{"u7", "u10", "fails"} {
			releases = append(releases, fmt.Sprintf("redis/%s: {package: {name: redis-server, version: %q}}", r, redis(r).Version))
		}
		write(t, "/etc/ferryman/desired.yaml", fmt.Sprintf("generation: %d\nnodes: 1\ndatabase: {engine: redis, version: %s}\nrollout: {canary: 0, minHealthy: 1s}\nreleases: {%s}\n",
			generation, release, strings.Join(releases, ", ")))
		must(t, "chgrp", "ferryman", "/etc/ferryman/desired.yaml")
	}
	want("u7")
	must(t, "ferryman", "setup")
	must(t, "runuser", "-u", "redis", "--", "ferryman", "init", "lab")
	must(t, "systemctl", "enable", "--now", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	starts := func() (n int) {
		if _, err := fmt.Sscan(must(t, "sh", "-c", "journalctl --no-pager --output=cat --unit=redis-server | grep -c ^Started"), &n); err != nil {
			t.Fatal(err)
		}
		return n
	}
	before := starts()
	want("u10")
	at := time.Now()
	eventually(t, "database complete, u7 → u10", "ferryman", "rollout", "status")
	t.Logf("u7 → u10 by a document took %s", time.Since(at).Round(100*time.Millisecond))
	f.has(t, "u10")
	eventually(t, "OK", "redis-cli", "set", "a", "1")
	if now := starts(); now != before+1 {
		t.Errorf("systemd started the database %d times, before %d; want once more", now, before)
	}
	if out, _ := run(t, "ferryman", "upgrade", "7.0.99", "--dry-run"); !strings.Contains(out, " 5:7.0.15-u10 ") {
		t.Errorf("ferryman upgrade does not list the versions of the held package:\n%s", out)
	}
	want("fails")
	eventually(t, "database rolled back", "ferryman", "status")
	eventually(t, "OK", "redis-cli", "set", "a", "2")
	f.has(t, "u10")
	must(t, "sh", "-c", "for i in $(seq 100); do ferryman status | grep -q 'could not list the installed releases' || exit 0; sleep 0.1; done; ferryman status; exit 1")
}

// another installs a Ferryman package with a changed agent.yaml over one that the operator has
// edited. The edits are kept, and the agent keeps running.
func (f *fedora) another(t *testing.T) {
	const config, mine = "/etc/ferryman/agent.yaml", "/etc/ferryman/agent.d/mine.yaml"
	edited := must(t, "cat", config)
	write(t, mine, "telemetry: {listen: \"127.0.0.1:7443\"}\n")
	must(t, "chgrp", "ferryman", mine)
	db := property(t, "redis-server", "MainPID")
	restartAndCheck := func() {
		t.Helper()
		must(t, "systemctl", "restart", "ferryman")
		eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
		eventually(t, "200 OK", "bash", "-c", livez)
		same(t, "the database", property(t, "redis-server", "MainPID"), db)
	}
	first, next := signedRPM(t, "first"), signedRPM(t, "next")
	for _, path := range []string{next, first} {
		agent := property(t, "ferryman", "MainPID")
		const rule = "/etc/needrestart/conf.d/60-ferryman@old.conf" // as version 0.4.0 wrote it
		write(t, rule, `$nrconf{override_rc}{qr(^db@a\.service$)} = 0;`)
		if out := must(t, "rpm", "-U", "--oldpackage", path); !strings.Contains(out, "the running agent was not restarted") {
			t.Errorf("rpm -U %s does not say that the restart waits:\n%s", path, out)
		}
		same(t, "the agent", property(t, "ferryman", "MainPID"), agent)
		if got := must(t, "cat", rule); !strings.Contains(got, `(^db\@a\.service$)`) {
			t.Errorf("after rpm -U %s the rule for needrestart is %s", path, got)
		}
		if got := must(t, "cat", config); got != edited {
			t.Errorf("after rpm -U %s the configuration is\n%s", path, got)
		}
		if out, ok := run(t, "grep", setting, config+".rpmnew"); !ok {
			t.Errorf("the package's configuration is not beside it: %s", out)
		}
		restartAndCheck()
	}

	// After a removal and reinstallation, the operator must restore the edited file.
	must(t, "rpm", "-e", "ferryman")
	must(t, "rpm", "-i", first)
	must(t, "mv", config+".rpmsave", config)
	restartAndCheck()
	if got := must(t, "ferryman", "version"); got != "0.1.1\n" {
		t.Errorf("the agent is %s", got)
	}
}
