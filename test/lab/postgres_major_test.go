//go:build lab

package lab

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"ferryman/internal/testing/schema"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// majorGuide runs the commands of docs/postgresql/major-upgrades.md.
type majorGuide struct {
	*majorTest
	allow, rehearse, extend, upgrade, release, undo, relocate string
}

func newMajorGuide(t *testing.T) majorGuide {
	t.Helper()
	g := majorGuide{majorTest: newMajorTest(t)}
	var blocks []string
	for _, section := range []string{"Upgrade", "Undo", "Packages, units and paths"} {
		blocks = append(blocks, guideBlocks(t, "postgresql/major-upgrades.md", section)...)
	}
	commands := []*string{&g.allow, &g.rehearse, &g.extend, &g.upgrade, &g.release, &g.undo, &g.relocate}
	if len(blocks) != len(commands) {
		t.Fatalf("the guide has %d blocks of commands, but this test knows %d", len(blocks), len(commands))
	}
	for i, block := range blocks {
		*commands[i] = strings.NewReplacer("17.12", g.next.number(), "15.18", g.old.number()).Replace(block)
	}
	return g
}

// withDisksAndBackups is a script that runs on each host before its agent first starts.
var withDisksAndBackups = aptInstall + "iputils-arping postgresql-15-pgvector\n" + mountDisks("/srv/wal", "/srv/ts") + `
	install -d -o postgres -g postgres -m 700 /var/lib/postgresql/15/main /shared/backups
	ln -s /srv/wal /var/lib/postgresql/15/main/pg_wal
	echo '{database: {tablespace_dirs: /srv/ts}, backups: {directories: [/shared/backups]}}' >/etc/ferryman/agent.d/disks.yaml
	echo 'backups: {repository: {path: /shared/backups, unencrypted: true}}' >>/etc/ferryman/desired.yaml
	printf '[Service]\nLimitNOFILE=12345\n' >/etc/systemd/system/postgresql@15-main.service.d/limits.conf
	ferryman setup
`

// withoutJIT restricts the agent's unit as the packages up to version 0.4.0 did.
const withoutJIT = `printf '[Service]\nMemoryDenyWriteExecute=yes\n' >/etc/systemd/system/ferryman.service.d/no-jit.conf
	systemctl daemon-reload
`

// createManyTables makes pg_upgrade's queries of the catalog costly enough for JIT compilation.
func (g majorGuide) createManyTables(t *testing.T) {
	t.Helper()
	got := g.mustSQL(t, harness.PrimaryHost(g.awaitHealthy(t)), `do $$ begin for n in 1..500 loop
		execute format('create table t%s (id int primary key, a int, b int)', n); end loop; end $$`,
		"analyze", "alter database postgres set jit = on", "select pg_jit_available()")
	if got != "t" {
		t.Fatalf("pg_jit_available() returns %q", got)
	}
}

// TestMajorUpgradeGuide takes Debian's packages through an upgrade, its undo, another upgrade and
// the removal of the old version. pgbench runs behind PgBouncer, and must see no error.
func TestMajorUpgradeGuide(t *testing.T) {
	g := newMajorGuide(t)
	const database = ", parameters: {shared_preload_libraries: pg_stat_statements}, tls: {managed: true}, " +
		"access: [local all all peer, host all all all scram-sha-256]"
	g.bootstrapOlderVersion(t, g.desiredStateScript(database)+withDisksAndBackups+withoutJIT)
	g.fill(t, harness.Rounds(20, schema.DefaultTables))
	g.createManyTables(t)
	g.mustSQL(t, harness.PrimaryHost(g.awaitHealthy(t)), "create extension pg_stat_statements", "create extension vector",
		"create table items (id int primary key, v vector(2))",
		"insert into items select n, array[n, n] from generate_series(1, 200) n",
		"create index on items using hnsw (v vector_l2_ops) tablespace ts")
	g.addHooks(t, "n1")
	g.visitor.Add(harness.PgBouncer(addressOf("n1") + ":6432"))
	g.visitor.AwaitAll(t)
	g.awaitBackups(t, "the first backup", hasBackup)
	g.keepVerifying(t, "15", "17")
	g.run(t, "n1", "systemd-run -q --unit=pgbench "+toPrimary+"PGHOST=n1 PGPORT=6432 PGCONNECT_TIMEOUT=60 "+
		"/usr/lib/postgresql/15/bin/pgbench -n -c2 -R20 -T3600")
	g.runLoggingEvents(t,
		scenario{"rehearse", g.runRehearsal},
		scenario{"upgrade", g.runUpgrade},
		scenario{"undo", g.runUndo},
		scenario{"upgrade again", g.runUpgrade},
		scenario{"remove the old version", g.removeOldVersion},
		scenario{"reboot", g.runReboot},
		scenario{"minor upgrade", g.runMinorUpgrade},
	)
	g.awaitVerifiedReplication(t)
}

// expectNoClientError checks that pgbench is still running and has logged no error. pgbench aborts
// a client at its first error.
func (g majorGuide) expectNoClientError(t *testing.T) {
	t.Helper()
	out := g.run(t, "n1", "journalctl -q -o cat -u pgbench; systemctl is-active pgbench || true")
	if strings.Contains(out, "error") || !strings.HasSuffix(out, "\nactive") {
		t.Errorf("pgbench: %s", out)
	}
}

func (g majorGuide) invocations(t *testing.T) (all []string) {
	t.Helper()
	for _, host := range labHosts {
		all = append(all, g.unitProperty(t, host, instance, "InvocationID"))
	}
	return all
}

func (g majorGuide) runRehearsal(t *testing.T) {
	before := g.invocations(t)
	g.runOnEach(t, g.allow)
	g.mustFail(t, "n2", g.rehearse, "vector", "pgBackRest")
	g.awaitOutputOnAll(t, "pg_lsclusters -h | cut -d' ' -f1,2; ls /usr/lib/postgresql", "15 main\n15\n17")
	g.onAll(t, inSrv+g.extend)
	g.awaitSettled(t, g.old)
	g.runBlock(t, "n2", g.rehearse)
	g.awaitSettled(t, g.old)
	if now := g.invocations(t); !slices.Equal(now, before) {
		t.Errorf("a database was restarted: %v, before %v", now, before)
	}
	g.expectNoClientError(t)
}

// checkExtensionsAndDisks checks that the primary's extensions, WAL volume and tablespace have
// survived a change of major version, and that a new backup was taken.
func (g majorGuide) checkExtensionsAndDisks(t *testing.T, r model.Report, major string) {
	t.Helper()
	host := harness.PrimaryHost(r)
	got := g.mustSQL(t, host, "set enable_seqscan = off", `select (select id from items order by v <-> '[7.1,7.1]' limit 1),
		(select count(*) > 0 from pg_stat_statements)`)
	if got != "7|t" {
		t.Errorf("the extensions answer %q", got)
	}
	g.run(t, host, `test "$(readlink -f /var/lib/postgresql/*/main/pg_wal)" = /srv/wal; ls -d /srv/ts/PG_`+major+"_*")
	g.awaitBackups(t, "a backup of version "+major, func(b *model.BackupState) bool {
		return hasBackup(b) && b.Create.Began.After(r.State.Major.Fenced) && b.Create.Error == ""
	})
}

func (g majorGuide) runUpgrade(t *testing.T) {
	const installations = "journalctl -q -o short-unix -u 'ferryman-install@switch-*' | tail -n 1 | cut -d. -f1"
	g.runBlock(t, "n3", g.upgrade)
	r := g.awaitSettled(t, g.next)
	if !r.State.Major.In(model.MajorReversible) {
		t.Fatalf("the upgrade is in phase %s, without a reserve", r.State.Major.Phase)
	}
	g.onAll(t, fmt.Sprintf("test $(%s) -le %d", installations, r.State.Major.Fenced.Unix()))
	g.checkExtensionsAndDisks(t, r, "17")
	g.expectNoClientError(t)

	primary := harness.PrimaryHost(r)
	g.awaitOutput(t, primary, "status", "will relocate")
	g.mustFail(t, primary, "apt-get purge -y --allow-change-held-packages postgresql-15", "`ferryman relocate` first")
	for _, host := range labHosts { // the reserve too
		g.mustFail(t, host, "pg_dropcluster --stop 15 main", "refused by Ferryman")
	}
	g.mustFail(t, primary, g.relocate, "release-reserve")
}

func (g majorGuide) runUndo(t *testing.T) {
	g.tables.change(t, false)
	g.runBlock(t, "n1", g.undo)
	g.checkExtensionsAndDisks(t, g.awaitSettled(t, g.old), "15")
	g.expectNoClientError(t)
	g.runBlock(t, "n1", "ferryman rollout lift postgresql/"+g.next.number())
}

func (g majorGuide) removeOldVersion(t *testing.T) {
	r := g.currentReport(t)
	host := r.State.Members[r.State.Major.Reserve].Name

	// Kill one relocation after it has renamed the directories. In that state no server may start,
	// and starting the agent, as at a boot, completes the relocation.
	g.run(t, host, `printf '#!/bin/sh\n[ -e /etc/postgresql/15/main ] || exec kill -KILL $PPID\nexec /bin/systemctl "$@"\n' \
		>/usr/local/bin/systemctl; chmod +x /usr/local/bin/systemctl`)
	g.runBlock(t, "n2", g.release)
	g.run(t, host, `timeout 240 sh -c 'while [ -e /etc/postgresql/15/main ] || /bin/systemctl -q is-active ferryman-host@relocate
		do sleep 1; done'; rm /usr/local/bin/systemctl; test -e /etc/ferryman/relocating`)
	g.run(t, host, "systemctl daemon-reload; systemctl start postgresql@17-main postgresql@15-main || true; "+
		"! systemctl is-active ferryman postgresql@17-main postgresql@15-main")
	g.run(t, host, "systemctl start ferryman")

	g.awaitSettled(t, g.next)
	g.mustFail(t, host, "pg_dropcluster --stop 15 main", "does not exist")
	g.onAll(t, inSrv+"timeout 300 sh -euc '"+g.relocate+"'")
	g.awaitOutputOnAll(t, "pg_lsclusters -h | sed 's/,recovery//' | cut -d' ' -f1-4,6", "17 main 5432 online /var/lib/postgresql/17/main")
	g.awaitOutputOnAll(t, "systemctl show --value -p LimitNOFILE postgresql@17-main", "12345")
	g.onAll(t, `cd /; test -z "$(ls -d /var/lib/postgresql/15 /etc/postgresql/15 /etc/systemd/system/*@15-* 2>/dev/null)"
		ferryman setup --check; runuser -u postgres -- pg_dump -s postgres >/dev/null`)
	if out := g.ferryman(t, "n1", "status"); strings.Contains(out, "relocate") {
		t.Errorf("the warning remains:\n%s", out)
	}
	g.runBlock(t, "n1", "ferryman backups create")
	g.expectNoClientError(t)
}

func (g majorGuide) runReboot(t *testing.T) {
	g.rebootAll(t, labHosts...)
	g.awaitSettled(t, g.next)
	g.onAll(t, "systemctl is-active postgresql@17-main")
}

// runMinorUpgrade offers a later build of the new version's package, and rolls it out.
func (g majorGuide) runMinorUpgrade(t *testing.T) {
	later := string(g.next) + "+1"
	g.run(t, "n1", `mkdir /shared/later; cd /shared/later; dpkg-deb -R /srv/packages/postgresql-17_*.deb /tmp/later
		sed -i 's/^Version: .*/&+1/' /tmp/later/DEBIAN/control; dpkg-deb -Znone -b /tmp/later .
		deb=$(ls *.deb); { dpkg-deb -f $deb; echo "Filename: ./$deb"; echo "Size: $(stat -c %s $deb)"
		echo "SHA256: $(sha256sum <$deb | cut -d' ' -f1)"; } >Packages`)
	g.onAll(t, "echo 'deb [trusted=yes] file:/shared/later ./' >>/etc/apt/sources.list")
	g.runBlock(t, "n2", "ferryman upgrade "+g.next.number()+"-later --package postgresql-17="+later)
	g.awaitOutputOnAll(t, "dpkg-query -W -f '${Version}' postgresql-17", later)
	g.verify(t, g.awaitHealthy(t))
}
