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

// offered are the version that the hosts have, and the newest that Debian serves.
func (s postgresSite) offered(t *testing.T) (older, newer debVersion) {
	t.Helper()
	all := strings.Fields(s.run(t, labHosts[0],
		"apt-cache madison postgresql-15 | cut -d'|' -f2 | sort -uV"))
	if len(all) < 2 {
		t.Fatalf("the image offers postgresql-15 %v, and an upgrade takes two: "+
			"make it anew when Debian's main and security differ", all)
	}
	return debVersion(all[0]), debVersion(all[len(all)-1])
}

// onEach types the same on all hosts.
func (s postgresSite) onEach(t *testing.T, block string) {
	t.Helper()
	for _, h := range labHosts {
		s.types(t, h, block)
	}
}

const clientTables = "create table ferryman_demo (k text primary key, v text); create table kept (n int)"

// founded makes the cluster of docs/postgresql/manual-setup.md as on the day before the newer
// version came out, with more typed on each host before its agent starts.
func (s postgresSite) founded(t *testing.T, more string) {
	t.Helper()
	page := commands(t, "New cluster")
	every := strings.Replace(page[0], "apt-get install", "apt-get install --no-upgrade", 1)
	s.found(t, every+more, page[1], page[2])
	s.executes(t, harness.PrimaryHost(s.whole(t)), clientTables,
		"alter role postgres password '"+ownerPassword+"'")
}

// unhurried is a client that leaves the cores to the hosts.
var unhurried = harness.Load{Writers: 1, Interval: 50 * time.Millisecond, Reports: time.Second}

// minors is a cluster whose hosts are offered two minor versions.
type minors struct {
	postgresSite
	older, newer debVersion
}

func newMinors(t *testing.T) minors {
	t.Helper()
	m := minors{postgresSite: postgresSite{newSite(t)}}
	m.older, m.newer = m.offered(t)
	return m
}

// page has the commands of a section, for the versions of today and with less time to watch.
func (m minors) page(t *testing.T, section string) []string {
	t.Helper()
	today := strings.NewReplacer(
		"15.18-0+deb12u1", string(m.older), "15.18", m.older.number(),
		"15.20-0+deb12u1", string(m.newer), "15.20", m.newer.number(),
		"bake: 60s, minHealthy: 10s", "bake: 1s, minHealthy: 1s")
	blocks := commandsOf(t, "postgresql/minor-upgrades.md", section)
	for i := range blocks {
		blocks[i] = today.Replace(blocks[i])
	}
	return blocks
}

// publish has the next generation want a version, and adds its release where one is given.
func (m minors) publish(t *testing.T, version, release string) {
	t.Helper()
	edit := fmt.Sprintf(`s/version: "[^"]*"/version: %q/`, version)
	if release != "" {
		edit += fmt.Sprintf("\n$a\\  postgresql/%s: %s", version, release)
	}
	m.edits(t, edit)
}

// edits makes the next generation by a script of sed.
func (m minors) edits(t *testing.T, script string) {
	t.Helper()
	next := m.now(t).State.Accepted.Document.Generation + 1
	const sed = "sed -i 's/^generation: .*/generation: %d/; %s' /etc/ferryman/desired.yaml"
	m.onEach(t, fmt.Sprintf(sed, next, script))
	m.accepted(t, next)
}

func (m minors) accepted(t *testing.T, generation uint64) {
	t.Helper()
	m.reports(t, "the document is accepted", func(r model.Report) bool {
		return r.State.Accepted.Document.Generation == generation
	})
}

// arrives waits until so many nodes run a version, and then one more, up to all.
func (m minors) arrives(t *testing.T, version string) model.Report {
	t.Helper()
	for want := 1; want <= len(labHosts); want++ {
		harness.Soon(t, fmt.Sprintf("%d nodes run %s", want, version), func() error {
			r, there := m.now(t), 0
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
	return m.whole(t)
}

// servers tells of the servers and their packages as of any database's.
func (m minors) servers() *released {
	return &released{site: m.site, unit: instance, holds: "dpkg-query -W 'postgresql*' libpq5"}
}

// rolls wants what begin does to lead to a version: the replicas first, one switchover, and the old
// primary last. Each server is started once, so by no script of a package.
func (m minors) rolls(t *testing.T, e *harness.Recorder, version string, begin func()) {
	t.Helper()
	before, starts, at := m.whole(t), m.servers().starts(t), time.Now()
	begin()
	after := m.arrives(t, version)
	e.AwaitWrite(t)
	t.Logf("at %s after %s: no write was acknowledged for %s",
		version, time.Since(at).Round(100*time.Millisecond), m.gapSince(e, at))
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
	for h, n := range m.servers().starts(t) {
		if n != starts[h]+1 {
			t.Errorf("the server of %s was started %d times, want once", h, n-starts[h])
		}
	}
}

// runs asks each server for its version, and the kernel for the directory of its program.
func (m minors) runs(t *testing.T, v debVersion, below string) {
	t.Helper()
	for _, h := range labHosts {
		version := m.sql(h, "show server_version")
		exe := m.run(t, h, "readlink /proc/"+m.property(t, h, instance, "MainPID")+"/exe")
		if !strings.Contains(version, string(v)) || !strings.HasPrefix(exe, below) {
			t.Errorf("%s runs %s from %s, want %s from %s", h, version, exe, v, below)
		}
	}
}

// has wants all packages of a version to be installed and held, and their server to run.
func (m minors) has(t *testing.T, v debVersion) {
	t.Helper()
	const query = `dpkg --audit; dpkg-query -W -f '${db:Status-Abbrev}${Version}\n' ` +
		"postgresql-15 postgresql-client-15 postgresql-pltcl-15 libpq5 | uniq"
	for _, h := range labHosts {
		if got, want := m.run(t, h, query), "hi "+string(v); got != want {
			t.Errorf("the packages of %s are %q, want %q of each", h, got, want)
		}
	}
	m.runs(t, v, "/usr/lib/postgresql/")
}

// TestPostgreSQLUpgradesOnHosts: one raised version upgrades all hosts, and what cannot work leaves
// them as they were. PL/Tcl stands for the packages that take no other version of the server.
func TestPostgreSQLUpgradesOnHosts(t *testing.T) {
	m := newMinors(t)
	m.founded(t, aptInstall+"postgresql-pltcl-15="+string(m.older))
	e := unhurried.Start(t, m.report, "a", harness.Acknowledged, openPostgres)
	e.AwaitWriteSoon(t)
	m.named(t)
	m.has(t, m.older)
	scenes := []onHosts{{"by package", m.upgraded}}
	if harness.Long(t, "rollback, bad packages and archives") {
		scenes = append(scenes,
			onHosts{"the way back", m.undone},
			onHosts{"a package that does not start", m.brokenPackage},
			onHosts{"a package of a major version", m.majorPackage},
			onHosts{"by archive", m.byArchive},
		)
	}
	for _, scene := range scenes {
		if !t.Run(scene.name, func(t *testing.T) { scene.play(t, e) }) {
			return
		}
	}
	e.Verify(t, m.whole(t), onNames{})
}

// named has the document name the version that runs.
func (m minors) named(t *testing.T) {
	t.Helper()
	m.onEach(t, m.page(t, "Declare the installed version")[0])
	m.accepted(t, 2)
	m.watches(t)
}

// watches waits for the rollout to end well.
func (m minors) watches(t *testing.T) {
	t.Helper()
	m.types(t, labHosts[0], "timeout 600 "+m.page(t, "Upgrade")[1])
}

func (m minors) upgraded(t *testing.T, e *harness.Recorder) {
	page := m.page(t, "Upgrade")
	m.rolls(t, e, m.newer.number(), func() {
		m.onEach(t, page[0])
		m.accepted(t, 3)
		m.watches(t)
	})
	m.has(t, m.newer)
}

// undone goes back and forth again while no source has any package.
func (m minors) undone(t *testing.T, e *harness.Recorder) {
	page := m.page(t, "Roll back")
	m.onEach(t, "mount -t tmpfs empty /srv/packages")
	m.rolls(t, e, m.older.number(), func() { m.types(t, labHosts[0], page[0]) })
	m.has(t, m.older)
	m.quarantined(t, m.newer.number())
	m.rolls(t, e, m.newer.number(), func() { m.types(t, labHosts[0], page[1]) })
	m.has(t, m.newer)
	m.onEach(t, "umount /srv/packages")
}

func (m minors) quarantined(t *testing.T, version string) {
	t.Helper()
	all := m.now(t).State.Quarantined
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

// offerTrees makes a package of each directory here, and a source of them.
const offerTrees = `for tree in */; do
		deb=$(basename $tree).deb
		dpkg-deb -Znone -b $tree $deb >/dev/null && rm -r $tree
		dpkg-deb -f $deb
		sum=$(sha256sum <$deb | cut -c-64)
		printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' $deb $(stat -c %s $deb) $sum
	done >Packages
	echo "deb [trusted=yes] file:$PWD ./" >>/etc/apt/sources.list
`

func (m minors) brokenPackage(t *testing.T, e *harness.Recorder) {
	m.onEach(t, fmt.Sprintf(`mkdir broken; cd broken
		for p in postgresql-15 postgresql-client-15 postgresql-pltcl-15 libpq5; do
			dpkg-deb -R ../packages/${p}_%s_*.deb $p
			sed -i 's/%[1]s/15.99-1/' $p/DEBIAN/control
		done
		(cd postgresql-15; %s); %s`, m.newer, failsToStart, offerTrees))
	m.reverts(t, e, "15.99", "{package: {name: postgresql-15, version: 15.99-1}}")
	m.has(t, m.newer)
}

// reverts wants one replica to try a release and come back, and no other server to notice.
func (m minors) reverts(t *testing.T, e *harness.Recorder, version, release string) {
	t.Helper()
	before, was, at := m.whole(t), m.servers().touched(t), time.Now()
	m.publish(t, version, release)
	said, err := m.try(labHosts[0], "timeout", "600", "ferryman", "rollout", "status", "--watch")
	if err == nil {
		t.Errorf("rollout status ends well: %s", said)
	}
	after := m.whole(t)
	part := after.State.Rollout.Part(model.PartDatabase)
	t.Logf("%s after %s; no write was acknowledged for %s: %s",
		part.Status, time.Since(at).Round(time.Second), m.gapSince(e, at), part.Reason)
	m.quarantined(t, version)
	tried := m.servers().touched(t)
	maps.DeleteFunc(tried, func(host, now string) bool { return now == was[host] })
	if part.Status != model.PartReverted || len(tried) != 1 || tried[harness.PrimaryHost(before)] != "" {
		t.Errorf("it is %s, and touched %v; want it reverted on one replica\n%s",
			part.Status, tried, harness.EventLog(after))
	}
}

// majorPackage offers an empty postgresql-17: Debian 12 has none, and it is never installed.
func (m minors) majorPackage(t *testing.T, _ *harness.Recorder) {
	m.onEach(t, `echo postgresql-17 >>/etc/ferryman/packages
		mkdir -p major/17/DEBIAN; cd major
		printf '%s\n' 'Package: postgresql-17' 'Version: 17.6-1' 'Architecture: all' \
			'Maintainer: lab' 'Description: empty' >17/DEBIAN/control
		`+offerTrees)
	m.refuses(t, "17.6", "{package: {name: postgresql-17, version: 17.6-1}}")
}

// refuses wants a major version to touch nothing, and the status to say what to do.
func (m minors) refuses(t *testing.T, version, release string) {
	t.Helper()
	runs := harness.StatusOf(t, m.whole(t), labHosts[0]).Services[0].Instance.Version
	was := m.servers().touched(t)
	m.publish(t, version, release)
	m.prints(t, labHosts[0], "status", "17 cannot open a data directory of version 15")
	m.publish(t, runs, "")
	m.whole(t)
	if now := m.servers().touched(t); !maps.Equal(was, now) {
		t.Errorf("something was touched: before %v, after %v", was, now)
	}
}

// archive makes one as the page does, of any version, by any name and with a change before it is
// packed. It returns the release.
func (m minors) archive(t *testing.T, on *shelf, of debVersion, name, change string) string {
	t.Helper()
	dir := "/srv/" + name
	typed := strings.NewReplacer(string(m.newer), string(of), m.newer.number()+"-archive", name,
		"\ntar ", "\n"+change+"tar ").Replace(m.page(t, "Upgrade from a tarball")[0])
	said := m.run(t, "api", "mkdir "+dir+"; cd "+dir+"\n"+typed)
	raw, err := os.ReadFile(filepath.Join(m.lab(t, "root", "api"), dir, "postgresql.tar.gz"))
	if err != nil {
		t.Fatal(err)
	}
	on.mu.Lock()
	defer on.mu.Unlock()
	on.files[name+".tar.gz"] = raw
	binding := said[strings.LastIndex(said, "\n")+1:]
	return fmt.Sprintf(`{archive: {url: "http://%s/%s.tar.gz", %s}}`, on.address, name, binding)
}

// byArchive leaves the packages, does with archives all that was done with them, and returns.
func (m minors) byArchive(t *testing.T, e *harness.Recorder) {
	const store = "/var/lib/ferryman/releases/"
	on := newShelf(t)
	for _, v := range []debVersion{m.older, m.newer} {
		name := v.number() + "-archive"
		release := m.archive(t, on, v, name, "")
		m.rolls(t, e, name, func() { m.publish(t, name, release) })
		m.runs(t, v, store)
	}
	undo := m.page(t, "Roll back")[0]
	m.rolls(t, e, m.older.number()+"-archive", func() { m.types(t, labHosts[0], undo) })
	m.reverts(t, e, "15.99-archive", m.archive(t, on, m.newer, "15.99-archive", failsToStart))
	m.refuses(t, "17.6-archive", m.archive(t, on, m.newer, "17.6-archive", ""))
	m.runs(t, m.older, store)
	m.rolls(t, e, m.newer.number(), func() { m.publish(t, m.newer.number(), "") })
	m.has(t, m.newer)
}
