//go:build lab

package lab

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Debian's PostgreSQL goes from one minor version to the next by the commands of
// docs/postgresql/minor-upgrades.md.

// debVersion is that of a package, such as 15.18-0+deb12u1.
type debVersion string

// number is what PostgreSQL calls it.
func (v debVersion) number() string {
	number, _, _ := strings.Cut(string(v), "-")
	return number
}

// availableVersions are the version that the hosts have, and the newest that Debian serves.
func (s postgresCluster) availableVersions(t *testing.T) (older, newer debVersion) {
	t.Helper()
	all := strings.Fields(s.run(t, labHosts[0],
		"apt-cache madison postgresql-15 | cut -d'|' -f2 | sort -uV"))
	if len(all) < 2 {
		t.Fatalf("the image offers postgresql-15 %v, and an upgrade takes two: "+
			"make it anew when Debian's main and security differ", all)
	}
	return debVersion(all[0]), debVersion(all[len(all)-1])
}

// runOnEach types the same on all hosts.
func (s postgresCluster) runOnEach(t *testing.T, block string) {
	t.Helper()
	for _, h := range labHosts {
		s.runInSrv(t, h, block)
	}
}

const clientTables = "create table ferryman_demo (k text primary key, v text); create table kept (n int)"

// bootstrapOlderVersion makes the cluster of docs/postgresql/manual-setup.md as on the day before the newer
// version came out, with more typed on each host before its agent starts.
func (s postgresCluster) bootstrapOlderVersion(t *testing.T, more string) {
	t.Helper()
	page := setupGuide(t, "New cluster")
	every := strings.Replace(page[0], "apt-get install", "apt-get install --no-upgrade", 1)
	s.bootstrap(t, every+more, page[1], page[2])
	s.mustSQL(t, harness.PrimaryHost(s.awaitHealthy(t)), clientTables,
		"alter role postgres password '"+ownerPassword+"'")
}

// lightLoad is a client that leaves the cores to the hosts.
var lightLoad = harness.Load{Writers: 1, Interval: 50 * time.Millisecond, Reports: time.Second}

// minorTest is a cluster whose hosts are offered two minor versions.
type minorTest struct {
	postgresCluster
	older, newer debVersion
}

func newMinorTest(t *testing.T) minorTest {
	t.Helper()
	m := minorTest{postgresCluster: newPostgresCluster(t)}
	m.older, m.newer = m.availableVersions(t)
	return m
}

// page has the commands of a section, for the versions of today and with less time to watch.
func (m minorTest) page(t *testing.T, section string) []string {
	t.Helper()
	today := strings.NewReplacer(
		"15.18-0+deb12u1", string(m.older), "15.18", m.older.number(),
		"15.20-0+deb12u1", string(m.newer), "15.20", m.newer.number(),
		"bake: 60s, minHealthy: 10s", "bake: 1s, minHealthy: 1s")
	blocks := guideBlocks(t, "postgresql/minor-upgrades.md", section)
	for i := range blocks {
		blocks[i] = today.Replace(blocks[i])
	}
	return blocks
}

// publish has the next generation want a version, and adds its release where one is given.
func (m minorTest) publish(t *testing.T, version, release string) {
	t.Helper()
	edit := fmt.Sprintf(`s/version: "[^"]*"/version: %q/`, version)
	if release != "" {
		edit += fmt.Sprintf("\n$a\\  postgresql/%s: %s", version, release)
	}
	m.editWithSed(t, edit)
}

// editWithSed makes the next generation by a script of sed.
func (m minorTest) editWithSed(t *testing.T, script string) {
	t.Helper()
	next := m.currentReport(t).State.Accepted.Document.Generation + 1
	const sed = "sed -i 's/^generation: .*/generation: %d/; %s' /etc/ferryman/desired.yaml"
	m.runOnEach(t, fmt.Sprintf(sed, next, script))
	m.awaitAccepted(t, next)
}

func (m minorTest) awaitAccepted(t *testing.T, generation uint64) {
	t.Helper()
	m.await(t, "the document is accepted", harness.Holds(func(r model.Report) bool {
		return r.State.Accepted.Document.Generation == generation
	}))
}

// awaitVersion waits until so many nodes run a version, and then one more, up to all.
func (m minorTest) awaitVersion(t *testing.T, version string) model.Report {
	t.Helper()
	for want := 1; want <= len(labHosts); want++ {
		harness.Slow.Until(t, fmt.Sprintf("%d nodes run %s", want, version), func() error {
			r, there := m.currentReport(t), 0
			for _, n := range r.View.Nodes {
				if db, _ := n.Status.Service("db"); db.Instance.Version == version {
					there++
				}
			}
			if there < want {
				return fmt.Errorf("%d do; %+v\n%s", there, r.Decision.Waits, harness.EventLog(r))
			}
			return nil
		})
	}
	return m.awaitHealthy(t)
}

// servers tells of the servers and their packages as of any database's.
func (m minorTest) servers() databaseUnit {
	return databaseUnit{cluster: m.labCluster, unit: instance, installedCommand: "dpkg-query -W 'postgresql*' libpq5"}
}

// checkRollout wants what begin does to lead to a version: the replicas first, one switchover, and the old
// primary last. Each server is started once, so by no script of a package.
func (m minorTest) checkRollout(t *testing.T, rec *harness.Recorder, version string, begin func()) {
	t.Helper()
	before, starts, at := m.awaitHealthy(t), m.servers().startCounts(t), time.Now()
	begin()
	after := m.awaitVersion(t, version)
	rec.AwaitWrite(t)
	t.Logf("at %s after %s: no write was acknowledged for %s",
		version, time.Since(at).Round(100*time.Millisecond), m.gapSince(rec, at))
	var order []string
	for _, st := range after.State.Ledger {
		switch {
		case st.ID <= before.State.LastStep:
		case st.Op == model.OpPromote:
			order = append(order, "switchover")
		case st.Op == model.OpSwitch && st.Node == before.State.Primary.Node:
			order = append(order, "old primary")
		case st.Op == model.OpSwitch:
			order = append(order, "replica")
		}
	}
	want := []string{"replica", "replica", "switchover", "old primary"}
	if !slices.Equal(order, want) || after.State.Primary.Epoch != before.State.Primary.Epoch+1 {
		t.Errorf("it went by %q; want %q, and one more epoch\n%s", order, want, harness.EventLog(after))
	}
	for h, n := range m.servers().startCounts(t) {
		if n != starts[h]+1 {
			t.Errorf("the server of %s was started %d times, want once", h, n-starts[h])
		}
	}
}

// checkRunning asks each server for its version, and the kernel for the directory of its program.
func (m minorTest) checkRunning(t *testing.T, v debVersion, below string) {
	t.Helper()
	for _, h := range labHosts {
		version := m.sql(h, "show server_version")
		exe := m.run(t, h, "readlink /proc/"+m.unitProperty(t, h, instance, "MainPID")+"/exe")
		if !strings.Contains(version, string(v)) || !strings.HasPrefix(exe, below) {
			t.Errorf("%s runs %s from %s, want %s from %s", h, version, exe, v, below)
		}
	}
}

// checkInstalled wants all packages of a version to be installed and held, and their server to run.
func (m minorTest) checkInstalled(t *testing.T, v debVersion) {
	t.Helper()
	const query = `dpkg --audit; dpkg-query -W -f '${db:Status-Abbrev}${Version}\n' ` +
		"postgresql-15 postgresql-client-15 postgresql-pltcl-15 libpq5 | uniq"
	for _, h := range labHosts {
		if got, want := m.run(t, h, query), "hi "+string(v); got != want {
			t.Errorf("the packages of %s are %q, want %q of each", h, got, want)
		}
	}
	m.checkRunning(t, v, "/usr/lib/postgresql/")
}

// TestPostgreSQLUpgradesOnHosts: one raised version upgrades all hosts, and what cannot work leaves
// them as they were. PL/Tcl stands for the packages that take no other version of the server.
func TestPostgreSQLUpgradesOnHosts(t *testing.T) {
	m := newMinorTest(t)
	m.bootstrapOlderVersion(t, aptInstall+"postgresql-pltcl-15="+string(m.older))
	rec := lightLoad.Start(t, m.report, "a", harness.Acknowledged, openPostgres)
	rec.AwaitFirstWrite(t)
	m.declareVersion(t)
	m.checkInstalled(t, m.older)
	scenarios := []writeScenario{{"by package", m.upgradeByPackage}}
	if harness.Long(t, "rollback, bad packages and archives") {
		scenarios = append(scenarios,
			writeScenario{"the way back", m.rollBackAndRetry},
			writeScenario{"a package that does not start", m.brokenPackage},
			writeScenario{"a package of a major version", m.majorPackage},
			writeScenario{"by archive", m.upgradeByTarball},
		)
	}
	for _, sc := range scenarios {
		if !t.Run(sc.name, func(t *testing.T) { sc.run(t, rec) }) {
			return
		}
	}
	rec.Verify(t, m.awaitHealthy(t), postgresReader{})
}

// declareVersion has the document name the version that runs.
func (m minorTest) declareVersion(t *testing.T) {
	t.Helper()
	m.runOnEach(t, m.page(t, "Declare the installed version")[0])
	m.awaitAccepted(t, 2)
	m.watchRollout(t)
}

// watchRollout waits for the rollout to end well.
func (m minorTest) watchRollout(t *testing.T) {
	t.Helper()
	m.runInSrv(t, labHosts[0], "timeout 600 "+m.page(t, "Upgrade")[1])
}

func (m minorTest) upgradeByPackage(t *testing.T, rec *harness.Recorder) {
	page := m.page(t, "Upgrade")
	m.checkRollout(t, rec, m.newer.number(), func() {
		m.runOnEach(t, page[0])
		m.awaitAccepted(t, 3)
		m.watchRollout(t)
	})
	m.checkInstalled(t, m.newer)
}

// rollBackAndRetry goes back and forth again while no source has any package.
func (m minorTest) rollBackAndRetry(t *testing.T, rec *harness.Recorder) {
	page := m.page(t, "Roll back")
	m.runOnEach(t, "mount -t tmpfs empty /srv/packages")
	m.checkRollout(t, rec, m.older.number(), func() { m.runInSrv(t, labHosts[0], page[0]) })
	m.checkInstalled(t, m.older)
	m.checkQuarantined(t, m.newer.number())
	m.checkRollout(t, rec, m.newer.number(), func() { m.runInSrv(t, labHosts[0], page[1]) })
	m.checkInstalled(t, m.newer)
	m.runOnEach(t, "umount /srv/packages")
}

func (m minorTest) checkQuarantined(t *testing.T, version string) {
	t.Helper()
	all := m.currentReport(t).State.Quarantined
	for _, q := range all {
		if q.Key == model.ReleaseKey("postgresql", version) {
			return
		}
	}
	t.Errorf("%s is not in quarantine, only %v", version, all)
}

// failsToStart puts a server in the place of that below usr, which answers questions and cannot
// start.
const failsToStart = `server=usr/lib/postgresql/15/bin/postgres
	mv $server $server.real
	cat >$server <<-'END'
		#!/bin/sh
		for a; do case $a in -C | -V | --version) exec "$0.real" "$@" ;; esac; done
		echo 'FATAL:  this build is broken' >&2; exit 1
	END
	chmod 755 $server
`

// publishTrees makes a package of each directory here, and a source of them.
const publishTrees = `for tree in */; do
		deb=$(basename $tree).deb
		dpkg-deb -Znone -b $tree $deb >/dev/null && rm -r $tree
		dpkg-deb -f $deb
		sum=$(sha256sum <$deb | cut -c-64)
		printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' $deb $(stat -c %s $deb) $sum
	done >Packages
	echo "deb [trusted=yes] file:$PWD ./" >>/etc/apt/sources.list
`

func (m minorTest) brokenPackage(t *testing.T, rec *harness.Recorder) {
	m.runOnEach(t, fmt.Sprintf(`mkdir broken; cd broken
		for p in postgresql-15 postgresql-client-15 postgresql-pltcl-15 libpq5; do
			dpkg-deb -R ../packages/${p}_%s_*.deb $p
			sed -i 's/%[1]s/15.99-1/' $p/DEBIAN/control
		done
		(cd postgresql-15; %s); %s`, m.newer, failsToStart, publishTrees))
	m.checkRolledBack(t, rec, "15.99", "{package: {name: postgresql-15, version: 15.99-1}}")
	m.checkInstalled(t, m.newer)
}

// checkRolledBack wants one replica to try a release and come back, and no other server to notice.
func (m minorTest) checkRolledBack(t *testing.T, rec *harness.Recorder, version, release string) {
	t.Helper()
	before, was, at := m.awaitHealthy(t), m.servers().installState(t), time.Now()
	m.publish(t, version, release)
	out, err := m.try(labHosts[0], "timeout", "600", "ferryman", "rollout", "status", "--watch")
	if err == nil {
		t.Errorf("rollout status ends well: %s", out)
	}
	after := m.awaitHealthy(t)
	part := after.State.Rollout.Part(model.PartDatabase)
	t.Logf("%s after %s; no write was acknowledged for %s: %s",
		part.Status, time.Since(at).Round(time.Second), m.gapSince(rec, at), part.Reason)
	m.checkQuarantined(t, version)
	tried := m.servers().installState(t)
	maps.DeleteFunc(tried, func(host, now string) bool { return now == was[host] })
	if part.Status != model.PartReverted || len(tried) != 1 || tried[harness.PrimaryHost(before)] != "" {
		t.Errorf("it is %s, and touched %v; want it reverted on one replica\n%s",
			part.Status, tried, harness.EventLog(after))
	}
}

// majorPackage offers an empty postgresql-17: Debian 12 has none, and it is never installed.
func (m minorTest) majorPackage(t *testing.T, _ *harness.Recorder) {
	m.runOnEach(t, `echo postgresql-17 >>/etc/ferryman/packages
		mkdir -p major/17/DEBIAN; cd major
		printf '%s\n' 'Package: postgresql-17' 'Version: 17.6-1' 'Architecture: all' \
			'Maintainer: lab' 'Description: empty' >17/DEBIAN/control
		`+publishTrees)
	m.checkMajorRefused(t, "17.6", "{package: {name: postgresql-17, version: 17.6-1}}")
}

// checkMajorRefused wants a major version to touch nothing, and the status to say what to do.
func (m minorTest) checkMajorRefused(t *testing.T, version, release string) {
	t.Helper()
	runs := harness.StatusOf(t, m.awaitHealthy(t), labHosts[0]).Services[0].Instance.Version
	was := m.servers().installState(t)
	m.publish(t, version, release)
	m.awaitOutput(t, labHosts[0], "status", "17 cannot open a data directory of version 15")
	m.publish(t, runs, "")
	m.awaitHealthy(t)
	if now := m.servers().installState(t); !maps.Equal(was, now) {
		t.Errorf("something was touched: before %v, after %v", was, now)
	}
}

// makeTarball makes one as the page does, of any version, by any name and with a change before it is
// packed. It returns the release.
func (m minorTest) makeTarball(t *testing.T, on *tarballServer, of debVersion, name, change string) string {
	t.Helper()
	dir := "/srv/" + name
	script := strings.NewReplacer(string(m.newer), string(of), m.newer.number()+"-archive", name,
		"\ntar ", "\n"+change+"tar ").Replace(m.page(t, "Upgrade from a tarball")[0])
	out := m.run(t, "api", "mkdir "+dir+"; cd "+dir+"\n"+script)
	raw, err := os.ReadFile(filepath.Join(m.lab(t, "root", "api"), dir, "postgresql.tar.gz"))
	if err != nil {
		t.Fatal(err)
	}
	on.mu.Lock()
	defer on.mu.Unlock()
	on.files[name+".tar.gz"] = raw
	binding := out[strings.LastIndex(out, "\n")+1:]
	return fmt.Sprintf(`{archive: {url: "http://%s/%s.tar.gz", %s}}`, on.address, name, binding)
}

// upgradeByTarball leaves the packages, does with archives all that was done with them, and returns.
func (m minorTest) upgradeByTarball(t *testing.T, rec *harness.Recorder) {
	const store = "/var/lib/ferryman/releases/"
	on := newTarballServer(t)
	for _, v := range []debVersion{m.older, m.newer} {
		name := v.number() + "-archive"
		release := m.makeTarball(t, on, v, name, "")
		m.checkRollout(t, rec, name, func() { m.publish(t, name, release) })
		m.checkRunning(t, v, store)
	}
	undo := m.page(t, "Roll back")[0]
	m.checkRollout(t, rec, m.older.number()+"-archive", func() { m.runInSrv(t, labHosts[0], undo) })
	m.checkRolledBack(t, rec, "15.99-archive", m.makeTarball(t, on, m.newer, "15.99-archive", failsToStart))
	m.checkMajorRefused(t, "17.6-archive", m.makeTarball(t, on, m.newer, "17.6-archive", ""))
	m.checkRunning(t, m.older, store)
	m.checkRollout(t, rec, m.newer.number(), func() { m.publish(t, m.newer.number(), "") })
	m.checkInstalled(t, m.newer)
}
