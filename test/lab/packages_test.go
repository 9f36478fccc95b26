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
	brokenRedis = "5:7.0.15-1~deb12u8" // this, and the next two, are made by morePackages
	otherRedis  = "5:7.0.15-1~deb12u9"
	oldRedis    = "5:6.0.16-1~deb12u1"
	absentRedis = "5:7.0.15-1~deb12u99"
)

// buildOf is what a version of redis-server goes by in a desired state.
func buildOf(version string) string {
	return strings.NewReplacer("5:", "", "-1~deb12", "-").Replace(version)
}

// packageTest is a lab whose hosts have the package of Ferryman and that of Redis,
// and take no desired state that is not signed.
type packageTest struct {
	releaseTest
	version     string // that was published last
	repairUnits func(*testing.T)
}

// setUp does on each host what docs/upgrades/packages.md has a person do.
func (p *packageTest) setUp(t *testing.T) {
	t.Helper()
	files := p.setUpSigning(t, func() { p.publish(t, olderRedis) })
	p.installRedisCluster(t, installStopped("redis-server="+olderRedis+" redis-tools="+olderRedis), files)
}

// publish signs a document that wants a version.
func (p *packageTest) publish(t *testing.T, version string) {
	t.Helper()
	p.version = version
	var releases strings.Builder
	for _, v := range slices.Compact(slices.Sorted(slices.Values([]string{olderRedis, newerRedis, version}))) {
		fmt.Fprintf(&releases, "  redis/%s: {package: {name: redis-server, version: %q}}\n", buildOf(v), v)
	}
	p.signAndPublish(t, buildOf(version), releases.String())
}

// checkInstalled asserts of each host what it has installed, that it is held, and that
// systemd started the database as often as the agent did.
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

// Three hosts with Debian's Redis are carried from one version of its package to
// another, by root's own unit on each, and are not where that cannot go well.
func TestRedisUpgradesFromPackages(t *testing.T) {
	s := newRedisCluster(t)
	database := databaseUnit{cluster: s.labCluster, unit: "redis-server", installedCommand: "dpkg-query -W -f '${Package} ${Version}\\n' redis-server redis-tools"}
	p := &packageTest{releaseTest: releaseTest{redisCluster: s, database: database}}
	began := time.Now()
	p.setUp(t)
	p.awaitHealthy(t)
	t.Logf("%d hosts with packages and signed documents are a cluster after %s", len(labHosts), time.Since(began).Round(100*time.Millisecond))
	rec := harness.StartRecorder(t, p.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	p.runWriteScenarios(t, rec, []writeScenario{
		{"an api-server that is not to be trusted", p.refuseUntrustedDocuments},
		{"a version that nobody offers", p.waitForMissingVersion},
		{"an agent and a package of other bytes", p.refuseWrongChecksums},
		{"a disk without room, and an older release", p.downgrade},
		{"a version that does not start", p.rollBackBrokenPackage},
		{"package managers that are broken", p.waitForBrokenPackageManagers},
		{"a package manager that is locked, and an upgrade", p.upgrade},
		{"units that are not there", p.waitForMissingUnits},
		{"a restart of a host in the rollout that follows", p.rebootDuringRollout},
		{"what root does not take from an agent", p.refuseUntrustedRequests},
		{"a loss of power while apt installs the older version", p.losePowerDuringInstall},
	})
}

// rollBackBrokenPackage is a package that can be installed, with a server that cannot run.
func (p *packageTest) rollBackBrokenPackage(t *testing.T, rec *harness.Recorder) {
	healthy := p.awaitHealthy(t)
	counted, last := p.database.startCounts(t), healthy.State.LastStep
	at := time.Now()
	p.publish(t, brokenRedis)
	r := p.awaitRollout(t, model.PartReverted)
	t.Logf("taken back after %s: %s", time.Since(at).Round(100*time.Millisecond), model.Brief(r.State.Rollout.Part(model.PartDatabase).Reason))
	r = p.awaitHealthy(t)
	if _, ok := r.State.Quarantined[packageOf(brokenRedis).Digest()]; !ok {
		t.Errorf("it is not in quarantine, only %v", r.State.Quarantined)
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

// offerPackages gives every host a source of three more versions: brokenRedis has
// a server that cannot run, the bytes of otherRedis are not those of the index,
// oldRedis would be of an older release. Hosts fetch its lists when they are asked
// for what they lack.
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

// upgrade begins while one host's package manager is at work, and goes on once
// that has ended.
// publishLocked wants a version while the package manager of a host is locked.
// That is told, and no host touched until the lock is gone.
func (p *packageTest) publishLocked(t *testing.T, host, version string) {
	t.Helper()
	before, at := p.database.installState(t), time.Now()
	p.run(t, host, `systemd-run --quiet --unit=holder perl -e 'use Fcntl; open F, ">>", "/var/lib/dpkg/lock-frontend"; fcntl(F, F_SETLK, pack("s s x4 q q i", F_WRLCK, 0 * time, 0, 0, 0)) or die; sleep 600'`)
	p.publish(t, version)
	p.awaitPublished(t, "the lock is told", func(r model.Report) error {
		for _, w := range r.Decision.Waits {
			if strings.Contains(w.Reason, "the package manager is locked: perl") && harness.NameOf(r, w.Node) == host {
				return nil
			}
		}
		return errors.New("no wait speaks of it")
	})
	t.Logf("the locked package manager of %s is told after %s", host, time.Since(at).Round(100*time.Millisecond))
	if after := p.database.installState(t); !maps.Equal(before, after) {
		t.Errorf("something was touched: before %v, after %v", before, after)
	}
	p.run(t, host, "systemctl stop holder")
}

func (p *packageTest) upgrade(t *testing.T, rec *harness.Recorder) {
	healthy := p.awaitHealthy(t)
	counted, last := p.database.startCounts(t), healthy.State.LastStep
	p.publishLocked(t, "n2", newerRedis)
	at := time.Now()
	r := p.awaitRollout(t, model.PartComplete)
	t.Logf("%s → %s on three hosts took %s from the lock's end; the longest time without a write was %s", olderRedis, newerRedis, time.Since(at).Round(100*time.Millisecond), p.gapSince(rec, at))
	for _, st := range r.State.Ledger {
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

// losePowerDuringInstall is a wish for the older version, in which a host loses its power just
// when its packages are half installed. The same step ends it afterwards.
func (p *packageTest) losePowerDuringInstall(t *testing.T, rec *harness.Recorder) {
	counted, last := p.database.startCounts(t), p.awaitHealthy(t).State.LastStep
	p.publishLocked(t, "n3", olderRedis) // which is kept on all of them
	at := time.Now()
	var host string
	p.awaitPublished(t, "apt installs on a host", func(r model.Report) error {
		for _, st := range r.State.Ledger {
			if st.ID > last && st.Op == model.OpSwitch && st.Open() {
				host = harness.NameOf(r, st.Node)
				return nil
			}
		}
		return errors.New("no switch is open")
	})
	// Half of it: unpacked, and not configured. Or else just afterwards.
	p.run(t, host, `for i in $(seq 300); do
			[ -z "$(dpkg --audit)" ] && [ "$(dpkg-query -W -f '${Version}' redis-server)" != `+olderRedis+` ] || exit 0
		done`)
	p.lab(t, "kill", host)
	p.lab(t, "start", host)
	audit := p.run(t, host, "dpkg --audit | head -3")
	p.awaitRollout(t, model.PartComplete)
	t.Logf("%s → %s took %s, with a loss of power on %s in its middle (dpkg --audit: %q); the longest time without a write was %s", newerRedis, olderRedis,
		time.Since(at).Round(100*time.Millisecond), host, audit, p.gapSince(rec, at))
	for h, n := range agentStarts(p.awaitHealthy(t), last) {
		counted[h] += n
	}
	counted[host] = p.database.startCounts(t)[host] // its journal is that of one boot
	p.checkInstalled(t, olderRedis, counted)
}

// refuseUntrustedRequests is what whoever has taken over an agent could try: as its user, with
// all that it may.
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
	// A document that nobody signed, and a link to what is none of the agent's.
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
			t.Errorf("root's answer to %s: got %s, want %q", make, got, want)
		}
	}
	if after := p.database.installState(t); !maps.Equal(before, after) {
		t.Errorf("something was touched: before %v, after %v", before, after)
	}
}
