//go:build lab

package lab

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/internal/testing/schema"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// This file runs minor upgrades of Debian's PostgreSQL with the commands of
// docs/postgresql/minor-upgrades.md.

// debVersion is a package version, such as 15.18-0+deb12u1.
type debVersion string

// number returns the PostgreSQL version, such as 15.18.
func (v debVersion) number() string {
	number, _, _ := strings.Cut(string(v), "-")
	return number
}

// availableVersions returns the installed version and the newest one that Debian offers.
func (s postgresCluster) availableVersions(t *testing.T) (older, newer debVersion) {
	t.Helper()
	all := strings.Fields(s.run(t, labHosts[0],
		"apt-cache madison postgresql-15 | cut -d'|' -f2 | sort -uV"))
	if len(all) < 2 {
		t.Fatalf("the image offers postgresql-15 %v, but an upgrade needs two versions: "+
			"rebuild it when Debian's main and security repositories differ", all)
	}
	return debVersion(all[0]), debVersion(all[len(all)-1])
}

// runOnEach runs a block of a guide on each host in turn.
func (s postgresCluster) runOnEach(t *testing.T, block string) {
	t.Helper()
	for _, h := range labHosts {
		s.runInSrv(t, h, block)
	}
}

const clientTables = "create table ferryman_demo (k text primary key, v text); create table kept (n int)"

// bootstrapOlderVersion follows docs/postgresql/manual-setup.md, but keeps the older package. Each
// host runs the script more before its agent starts.
func (s postgresCluster) bootstrapOlderVersion(t *testing.T, more string) {
	t.Helper()
	page := setupGuide(t, "New cluster")
	every := strings.Replace(page[0], "apt-get install", "apt-get install --no-upgrade", 1)
	s.bootstrap(t, every+more, page[1], page[2])
	s.mustSQL(t, harness.PrimaryHost(s.awaitHealthy(t)), clientTables,
		"alter role postgres password '"+ownerPassword+"'")
}

// lightLoad leaves most of the CPU to the hosts.
var lightLoad = harness.Load{Writers: 1, Interval: 50 * time.Millisecond, Reports: time.Second}

// minorTest is a cluster whose hosts can install two minor versions.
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

// page returns the code blocks of a section, with the available versions.
func (m minorTest) page(t *testing.T, section string) []string {
	t.Helper()
	today := strings.NewReplacer(
		"15.18-0+deb12u1", string(m.older), "15.18", m.older.number(),
		"15.20-0+deb12u1", string(m.newer), "15.20", m.newer.number())
	blocks := guideBlocks(t, "postgresql/minor-upgrades.md", section)
	for i := range blocks {
		blocks[i] = today.Replace(blocks[i])
	}
	return blocks
}

// declaration returns a script that permits the package on a host, and writes generation 2 of the
// desired state, which names the older version. The sed scripts of the tests rely on its layout.
func (m minorTest) declaration() string {
	return fmt.Sprintf(`echo postgresql-15 >>/etc/ferryman/packages
cat >/etc/ferryman/desired.yaml <<END
cluster: orders
generation: 2
nodes: 3
database: {engine: postgresql, tls: {managed: false}, version: "%[1]s", failover: {mode: automatic}}
rollout: {bake: 1s, minHealthy: 1s}
releases:
  postgresql/%[1]s: {package: {name: postgresql-15, version: %[2]s}}
  postgresql/%[3]s: {package: {name: postgresql-15, version: %[4]s}}
END
`, m.older.number(), m.older, m.newer.number(), m.newer)
}

// publish publishes a desired state with this version, and adds its release unless that is empty.
func (m minorTest) publish(t *testing.T, version, release string) {
	t.Helper()
	edit := fmt.Sprintf(`s/version: "[^"]*"/version: %q/`, version)
	if release != "" {
		edit += fmt.Sprintf("\n$a\\  postgresql/%s: %s", version, release)
	}
	m.editWithSed(t, edit)
}

// editWithSed publishes the next generation of the desired state by applying a sed script.
func (m minorTest) editWithSed(t *testing.T, script string) {
	t.Helper()
	next := m.currentReport(t).State.Accepted.Document.Generation + 1
	const sed = "sed -i 's/^generation: .*/generation: %d/; %s' /etc/ferryman/desired.yaml"
	m.runOnEach(t, fmt.Sprintf(sed, next, script))
	m.awaitAccepted(t, next)
}

func (m minorTest) awaitAccepted(t *testing.T, generation uint64) {
	t.Helper()
	m.await(t, "the desired state is accepted", harness.Holds(func(r model.Report) bool {
		return r.State.Accepted.Document.Generation == generation
	}))
}

// awaitVersion waits until all nodes run a version. Each node gets its own timeout.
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
				return fmt.Errorf("only %d run it; %+v\n%s", there, r.Decision.Waits, harness.EventLog(r))
			}
			return nil
		})
	}
	return m.awaitHealthy(t)
}

// servers returns the databaseUnit of PostgreSQL.
func (m minorTest) servers() databaseUnit {
	return databaseUnit{cluster: m.labCluster, unit: instance, installedCommand: "dpkg-query -W 'postgresql*' libpq5"}
}

// checkRollout calls begin, and checks the order of the rollout: the replicas, one switchover, and
// the old primary. Each server must start exactly once, so no package script may restart it.
func (m minorTest) checkRollout(t *testing.T, rec *harness.Recorder, version string, begin func()) {
	t.Helper()
	before, starts, at := m.awaitHealthy(t), m.servers().startCounts(t), time.Now()
	begin()
	after := m.awaitVersion(t, version)
	rec.AwaitWrite(t)
	t.Logf("at %s after %s: no write was acknowledged for %s",
		version, time.Since(at).Round(100*time.Millisecond), m.gapSince(rec, at))
	var order []string
	for _, st := range after.State.Steps {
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
		t.Errorf("the order was %q; want %q, and one more epoch\n%s", order, want, harness.EventLog(after))
	}
	for h, n := range m.servers().startCounts(t) {
		if n != starts[h]+1 {
			t.Errorf("the server of %s was started %d times, want once", h, n-starts[h])
		}
	}
}

// checkRunning checks each server's version, and that its executable is below the given directory.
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

// checkInstalled checks that all packages of a version are installed and held, and that its server
// is running.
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

// TestPostgreSQLUpgradesOnHosts checks that a new version in the desired state upgrades all hosts,
// and that a bad release leaves them unchanged. PL/Tcl represents packages that depend on the exact
// server version.
func TestPostgreSQLUpgradesOnHosts(t *testing.T) {
	m := newMinorTest(t)
	m.bootstrapOlderVersion(t, aptInstall+"postgresql-pltcl-15="+string(m.older))
	tables := m.loadSchema(t, schema.DefaultTables)
	rec := lightLoad.Start(t, m.report, "a", harness.Acknowledged, openPostgres)
	rec.AwaitFirstWrite(t)
	t.Run("by hand", m.upgradeByHand)
	m.declareVersion(t)
	m.checkInstalled(t, m.older)
	scenarios := []writeScenario{{"by package", m.upgradeByPackage}}
	if harness.Long(t, "rollback, bad packages and tarballs") {
		scenarios = append(scenarios,
			writeScenario{"rollback and retry", m.rollBackAndRetry},
			writeScenario{"a package that does not start", m.brokenPackage},
			writeScenario{"a package of a major version", m.majorPackage},
			writeScenario{"by tarball", m.upgradeByTarball},
		)
	}
	for _, sc := range scenarios {
		if !t.Run(sc.name, func(t *testing.T) { sc.run(t, rec) }) {
			return
		}
		tables.compare(t, labHosts...)
		tables.change(t, true)
	}
	rec.Verify(t, m.awaitHealthy(t), postgresReader{})
}

// upgradeByHand changes a replica's packages with apt while the version is not managed, and back.
// The server must run the version of its libraries each time.
func (m minorTest) upgradeByHand(t *testing.T) {
	host := labHosts[0]
	if host == harness.PrimaryHost(m.awaitHealthy(t)) {
		host = labHosts[1]
	}
	for _, v := range []debVersion{m.newer, m.older} {
		m.run(t, host, aptInstall+fmt.Sprintf("--allow-downgrades postgresql-15=%s postgresql-client-15=%[1]s "+
			"postgresql-pltcl-15=%[1]s libpq5=%[1]s", v))
		m.await(t, host+" runs "+v.number(), harness.Holds(func(r model.Report) bool {
			in := harness.StatusOf(t, r, host).Services[0].Instance
			return in.Healthy && in.Version == v.number()
		}))
		m.mustSQL(t, host, "load 'plpgsql'")
	}
}

// declareVersion adds the running version to the desired state.
func (m minorTest) declareVersion(t *testing.T) {
	t.Helper()
	m.runOnEach(t, m.declaration())
	m.awaitAccepted(t, 2)
	m.watchRollout(t)
}

// watchRollout waits for the rollout to succeed.
func (m minorTest) watchRollout(t *testing.T) {
	t.Helper()
	m.runInSrv(t, labHosts[0], "timeout 600 "+m.page(t, "Upgrade")[1])
}

func (m minorTest) upgradeByPackage(t *testing.T, rec *harness.Recorder) {
	m.checkRollout(t, rec, m.newer.number(), func() {
		m.runBlock(t, labHosts[0], m.page(t, "Upgrade")[0])
		m.watchRollout(t)
	})
	m.checkInstalled(t, m.newer)
	// The command has rewritten this host's file, but editWithSed needs the same text on all hosts.
	// The cluster ignores a file with an older generation.
	m.runInSrv(t, labHosts[0], m.declaration())
}

// rollBackAndRetry rolls back and upgrades again while the package repository is empty.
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
	t.Errorf("%s is not quarantined; got %v", version, all)
}

// failsToStart replaces the server below usr with a wrapper that answers -C and --version, but
// cannot start.
const failsToStart = `server=usr/lib/postgresql/15/bin/postgres
	mv $server $server.real
	cat >$server <<-'END'
		#!/bin/sh
		for a; do case $a in -C | -V | --version) exec "$0.real" "$@" ;; esac; done
		echo 'FATAL:  this build is broken' >&2; exit 1
	END
	chmod 755 $server
`

// publishTrees builds a package from each subdirectory, and adds them as a package repository.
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

// checkRolledBack checks that one replica tries a release and rolls back, and that no other server
// is affected.
func (m minorTest) checkRolledBack(t *testing.T, rec *harness.Recorder, version, release string) {
	t.Helper()
	before, was, at := m.awaitHealthy(t), m.servers().installState(t), time.Now()
	m.publish(t, version, release)
	out, err := m.try(labHosts[0], "timeout", "600", "ferryman", "rollout", "status", "--watch")
	if err == nil {
		t.Errorf("rollout status reported success: %s", out)
	}
	after := m.awaitHealthy(t)
	part := after.State.Rollout.Part(model.PartDatabase)
	t.Logf("%s after %s; no write was acknowledged for %s: %s",
		part.Status, time.Since(at).Round(time.Second), m.gapSince(rec, at), part.Reason)
	m.checkQuarantined(t, version)
	tried := m.servers().installState(t)
	maps.DeleteFunc(tried, func(host, now string) bool { return now == was[host] })
	if part.Status != model.PartReverted || len(tried) != 1 || tried[harness.PrimaryHost(before)] != "" {
		t.Errorf("the rollout is %s, and changed %v; want it reverted on one replica\n%s",
			part.Status, tried, harness.EventLog(after))
	}
}

// majorPackage checks that an empty postgresql-17 package is refused.
func (m minorTest) majorPackage(t *testing.T, _ *harness.Recorder) {
	m.runOnEach(t, `echo postgresql-17 >>/etc/ferryman/packages
		mkdir -p major/17/DEBIAN; cd major
		printf '%s\n' 'Package: postgresql-17' 'Version: 17.6-1' 'Architecture: all' \
			'Maintainer: lab' 'Description: empty' >17/DEBIAN/control
		`+publishTrees)
	m.checkMajorRefused(t, "17.6", "{package: {name: postgresql-17, version: 17.6-1}}",
		"has no bin/postgres of PostgreSQL 17")
}

// checkMajorRefused checks that a release without the programs of its major version changes
// nothing, and that the status gives the reason.
func (m minorTest) checkMajorRefused(t *testing.T, version, release, reason string) {
	t.Helper()
	runs := harness.StatusOf(t, m.awaitHealthy(t), labHosts[0]).Services[0].Instance.Version
	was := m.servers().installState(t)
	m.publish(t, version, release)
	m.awaitOutput(t, labHosts[0], "status", reason)
	m.publish(t, runs, "")
	m.awaitHealthy(t)
	now := m.servers().installState(t)
	staged := regexp.MustCompile(`(?m)^postgresql-17\t.*\n`) // it is installed beside the running version
	for host := range now {
		was[host], now[host] = staged.ReplaceAllString(was[host], ""), staged.ReplaceAllString(now[host], "")
	}
	if !maps.Equal(was, now) {
		t.Errorf("a host was changed: before %v, after %v", was, now)
	}
}

// makeTarball builds a tarball as the guide describes, and runs change before packing it. It
// returns the release entry for the desired state.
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

// upgradeByTarball switches from packages to tarballs, repeats the package scenarios, and switches
// back.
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
	m.checkMajorRefused(t, "17.6-archive", m.makeTarball(t, on, m.newer, "17.6-archive", ""),
		"is not a working program of PostgreSQL 17")
	m.checkRunning(t, m.older, store)
	m.checkRollout(t, rec, m.newer.number(), func() { m.publish(t, m.newer.number(), "") })
	m.checkInstalled(t, m.newer)
}
