//go:build lab

package lab

import (
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// The versions of Debian's redis-server that the hosts can install, and one
// that they cannot.
const (
	olderRedis  = "5:7.0.15-1~deb12u7"
	newerRedis  = "5:7.0.15-1~deb12u10"
	brokenRedis = "5:7.0.15-1~deb12u8" // morePackages builds this and the next two
	otherRedis  = "5:7.0.15-1~deb12u9"
	oldRedis    = "5:6.0.16-1~deb12u1"
	absentRedis = "5:7.0.15-1~deb12u99"
)

// buildOf returns the name of a redis-server version in the desired state.
func buildOf(version string) string {
	return strings.NewReplacer("5:", "", "-1~deb12", "-").Replace(version)
}

// packageTest is a cluster with Debian's Redis package that accepts only signed desired states.
type packageTest struct {
	releaseTest
	version     string // the version that was published last
	repairUnits func(*testing.T)
}

// setUp prepares each host as docs/upgrades/rollouts.md describes.
func (p *packageTest) setUp(t *testing.T) {
	t.Helper()
	files := p.setUpSigning(t, func() { p.publish(t, olderRedis) })
	p.installRedisCluster(t, installStopped("redis-server="+olderRedis+" redis-tools="+olderRedis), files)
}

// publish signs and publishes a desired state with this version.
func (p *packageTest) publish(t *testing.T, version string) {
	t.Helper()
	p.version = version
	var releases strings.Builder
	for _, v := range slices.Compact(slices.Sorted(slices.Values([]string{olderRedis, newerRedis, version}))) {
		fmt.Fprintf(&releases, "  redis/%s: {package: {name: redis-server, version: %q}}\n", buildOf(v), v)
	}
	p.signAndPublish(t, buildOf(version), releases.String())
}

// checkInstalled checks that each host has this package version installed and held, and that only
// the agent started the database.
func (p *packageTest) checkInstalled(t *testing.T, version string, starts map[string]int) {
	t.Helper()
	r := p.currentReport(t)
	for _, h := range labHosts {
		got := p.run(t, h, "dpkg-query -W -f '${db:Status-Abbrev}${Version} ' redis-server redis-tools; apt-mark showhold | tr '\n' ' '")
		if want := fmt.Sprintf("hi %s hi %s redis-server redis-tools", version, version); got != want {
			t.Errorf("%s has %q, want %q", h, got, want)
		}
		if got := harness.StatusOf(t, r, h).Services[0].Instance.Version; got != buildOf(version) {
			t.Errorf("%s runs %s, want %s", h, got, buildOf(version))
		}
		if got := p.database.startCounts(t)[h]; got != starts[h] {
			t.Errorf("%s: systemd started the database %d times, and the agent %d times", h, got, starts[h])
		}
		if left := p.run(t, h, "dpkg --audit; find /usr/sbin/policy-rc.d -size +0 -o -perm /111; ls /run/ferryman | grep install || true"); left != "" {
			t.Errorf("%s: left behind: %s", h, left)
		}
	}
}

// The root installer unit upgrades Debian's Redis package on three hosts. Upgrades that cannot
// succeed are refused or rolled back.
func TestRedisUpgradesFromPackages(t *testing.T) {
	s := newRedisCluster(t)
	database := databaseUnit{cluster: s.labCluster, unit: "redis-server", installedCommand: "dpkg-query -W -f '${Package} ${Version}\\n' redis-server redis-tools"}
	p := &packageTest{redisCluster: s, database: database}
	began := time.Now()
	p.setUp(t)
	p.awaitHealthy(t)
	t.Logf("%d hosts with packages and signed desired states formed a cluster in %s", len(labHosts), time.Since(began).Round(100*time.Millisecond))
	rec := harness.StartRecorder(t, p.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	p.runWriteScenarios(t, rec, []writeScenario{
		{"a compromised api-server", p.refuseUntrustedDocuments},
		{"a version that no repository offers", p.waitForMissingVersion},
		{"an agent and a package with wrong checksums", p.refuseWrongChecksums},
		{"a full disk and an incompatible downgrade", p.downgrade},
		{"a version that does not start", p.rollBackBrokenPackage},
		{"broken package managers", p.waitForBrokenPackageManagers},
		{"an upgrade while a package manager is locked", p.upgrade},
		{"missing units", p.waitForMissingUnits},
		{"a reboot during the next rollout", p.rebootDuringRollout},
		{"the installer refuses untrusted requests", p.refuseUntrustedRequests},
		{"power loss while apt downgrades", p.losePowerDuringInstall},
	})
}

// rollBackBrokenPackage rolls out a package that installs, but whose server cannot run.
func (p *packageTest) rollBackBrokenPackage(t *testing.T, rec *harness.Recorder) {
	healthy := p.awaitHealthy(t)
	counted, last := p.database.startCounts(t), healthy.State.LastStep
	at := time.Now()
	p.publish(t, brokenRedis)
	r := p.awaitRollout(t, model.PartReverted)
	t.Logf("rolled back after %s: %s", time.Since(at).Round(100*time.Millisecond), model.Brief(r.State.Rollout.Part(model.PartDatabase).Reason))
	r = p.awaitHealthy(t)
	if _, ok := r.State.Quarantined[packageOf(brokenRedis).Digest()]; !ok {
		t.Errorf("the release is not quarantined; got %v", r.State.Quarantined)
	}
	for h, n := range agentStarts(r, last) {
		counted[h] += n
	}
	p.checkInstalled(t, olderRedis, counted)
	t.Logf("the longest time without a write was %s", p.gapSince(rec, at))
}

func packageOf(version string) model.Release {
	return model.Release{Package: &model.Package{Name: "redis-server", Version: version}}
}

// offerPackages adds a package repository with three more versions to every host: brokenRedis
// cannot run, otherRedis does not match its checksum in the index, and oldRedis is an older major
// version. Hosts refresh their package lists when a version is missing.
func (p *packageTest) offerPackages(t *testing.T) {
	t.Helper()
	p.run(t, "n1", morePackages)
	for _, h := range labHosts[1:] {
		if out, err := exec.Command("cp", "-r", filepath.Join(p.lab(t, "root", "n1"), "/srv/more"), filepath.Join(p.lab(t, "root", h), "/srv")).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	for _, h := range labHosts {
		p.run(t, h, "echo 'deb [trusted=yes] file:/srv/more ./' >/etc/apt/sources.list.d/more.list")
	}
}

const morePackages = `mkdir /srv/more && cd /srv/more
	older=5:7.0.15-1~deb12u7
	for p in redis-tools redis-server; do
		dpkg-deb -R "/srv/packages/${p}_5%3a7.0.15-1~deb12u7_amd64.deb" $p
	done
	printf '#!/bin/sh\nexit 1\n' >redis-tools/usr/bin/redis-check-rdb
	for v in ` + brokenRedis + " " + otherRedis + " " + oldRedis + `; do
		for p in redis-tools redis-server; do
			sed -i "s/$older/$v/" $p/DEBIAN/control
			deb="${p}_$(echo $v | sed s/:/%3a/)_amd64.deb"
			dpkg-deb -Znone -b $p "$deb" >/dev/null
			dpkg-deb -f "$deb"
			sum=$(sha256sum <"$deb" | cut -d' ' -f1)
			[ $v != ` + otherRedis + ` ] || sum=$(printf %064d 0)
			printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$deb" "$(stat -c %s "$deb")" "$sum"
		done
		older=$v
	done >Packages`

// publishLocked publishes a version while a host's package manager is locked. The cluster must
// report the lock, and change no host until the lock is released.
func (p *packageTest) publishLocked(t *testing.T, host, version string) {
	t.Helper()
	before, at := p.database.installState(t), time.Now()
	p.run(t, host, `systemd-run --quiet --unit=holder perl -e 'use Fcntl; open F, ">>", "/var/lib/dpkg/lock-frontend"; fcntl(F, F_SETLK, pack("s s x4 q q i", F_WRLCK, 0 * time, 0, 0, 0)) or die; sleep 600'`)
	p.publish(t, version)
	p.awaitPublished(t, "the lock is reported", func(r model.Report) error {
		for _, w := range r.Decision.Waits {
			if strings.Contains(w.Reason, "the package manager is locked: perl") && harness.NameOf(r, w.Node) == host {
				return nil
			}
		}
		return errors.New("no wait mentions the lock")
	})
	t.Logf("the locked package manager of %s was reported after %s", host, time.Since(at).Round(100*time.Millisecond))
	if after := p.database.installState(t); !maps.Equal(before, after) {
		t.Errorf("a host was changed: before %v, after %v", before, after)
	}
	p.run(t, host, "systemctl stop holder")
}

func (p *packageTest) upgrade(t *testing.T, rec *harness.Recorder) {
	healthy := p.awaitHealthy(t)
	counted, last := p.database.startCounts(t), healthy.State.LastStep
	p.publishLocked(t, "n2", newerRedis)
	at := time.Now()
	r := p.awaitRollout(t, model.PartComplete)
	t.Logf("%s → %s on three hosts took %s after the lock was released; the longest time without a write was %s", olderRedis, newerRedis, time.Since(at).Round(100*time.Millisecond), p.gapSince(rec, at))
	for _, st := range r.State.Steps {
		if st.ID > last && st.Op == model.OpSwitch && !st.Open() {
			t.Logf("the switch of %s took %s", harness.NameOf(r, st.Node), st.Outcome.Ended.Sub(st.Outcome.Began).Round(10*time.Millisecond))
		}
	}
	r = p.awaitHealthy(t)
	for h, n := range agentStarts(r, last) {
		counted[h] += n
	}
	p.checkInstalled(t, newerRedis, counted)
}

// losePowerDuringInstall downgrades, and cuts a host's power while its packages are half installed.
// The same step must complete after the reboot.
func (p *packageTest) losePowerDuringInstall(t *testing.T, rec *harness.Recorder) {
	counted, last := p.database.startCounts(t), p.awaitHealthy(t).State.LastStep
	p.publishLocked(t, "n3", olderRedis) // every host has kept this package
	at := time.Now()
	var host string
	p.awaitPublished(t, "apt installs on a host", func(r model.Report) error {
		for _, st := range r.State.Steps {
			if st.ID > last && st.Op == model.OpSwitch && st.Open() {
				host = harness.NameOf(r, st.Node)
				return nil
			}
		}
		return errors.New("no switch is open")
	})
	// Wait until the package is unpacked but not configured, or has just been configured.
	p.run(t, host, `for i in $(seq 300); do
			[ -z "$(dpkg --audit)" ] && [ "$(dpkg-query -W -f '${Version}' redis-server)" != `+olderRedis+` ] || exit 0
		done`)
	p.lab(t, "kill", host)
	p.lab(t, "start", host)
	audit := p.run(t, host, "dpkg --audit | head -3")
	p.awaitRollout(t, model.PartComplete)
	t.Logf("%s → %s took %s, including a power loss on %s (dpkg --audit: %q); the longest time without a write was %s", newerRedis, olderRedis,
		time.Since(at).Round(100*time.Millisecond), host, audit, p.gapSince(rec, at))
	for h, n := range agentStarts(p.awaitHealthy(t), last) {
		counted[h] += n
	}
	counted[host] = p.database.startCounts(t)[host] // its journal covers only the current boot
	p.checkInstalled(t, olderRedis, counted)
}

// refuseUntrustedRequests checks that the agent's user, if compromised, cannot misuse the root
// installer.
func (p *packageTest) refuseUntrustedRequests(t *testing.T, _ *harness.Recorder) {
	before := p.database.installState(t)
	for _, line := range []string{
		"systemctl start ferryman-install@stage-x.service",
		"systemctl start ferryman-install@remove-$(printf %064d 0).service",
		"systemctl stop ferryman-install@stage-$(printf %064d 0).service",
		"systemctl start redis-server@other.service",
		"ferryman install --instance stage-$(printf %064d 0)",
	} {
		if out, err := p.try("n3", "runuser", "-u", "redis", "--", "sh", "-c", line); err == nil {
			t.Errorf("an agent's user may run %s: %s", line, out)
		}
	}
	// The installer must refuse an unsigned request, a symlink, a FIFO and an oversized file.
	id := p.run(t, "n3", "ls /var/lib/ferryman-install/results | sed -n 's/^switch-\\(.*\\).json/\\1/p' | head -1")
	for want, make := range map[string]string{
		"the desired state is not signed": `printf '{"nodes": 1}' >`,
		"too many levels":                 "ln -s /etc/shadow ",
		"must be a regular file":          "mkfifo ",
		"is larger than":                  "head -c 200000 /dev/zero >",
	} {
		path := "/run/ferryman/install-switch-" + id + ".json"
		out, err := p.try("n3", "runuser", "-u", "redis", "--", "sh", "-c", make+path+"; systemctl start ferryman-install@switch-"+id+"; rm "+path)
		if err != nil {
			t.Logf("%s: %s", want, out)
		}
		if got := p.run(t, "n3", "cat /var/lib/ferryman-install/results/switch-"+id+".json"); !strings.Contains(got, want) {
			t.Errorf("the installer's result for %s: got %s, want %q", make, got, want)
		}
	}
	if after := p.database.installState(t); !maps.Equal(before, after) {
		t.Errorf("a host was changed: before %v, after %v", before, after)
	}
}
